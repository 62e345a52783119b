//! Finds the server and the credentials for S3 where AWS's own tools do: in variables, in the files of a profile, from a
//! program, or from the cloud in which this machine runs.

use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use configparser::ini::Ini;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

/// How long credentials from a file or a program are used if they do not say when they expire.
const KEPT: Duration = Duration::from_secs(60);
/// How long before their end credentials are renewed.
const MARGIN: Duration = Duration::from_secs(300);
/// The settings that belong to a key. Those of a variable are never mixed with those of a profile.
const OF_KEY: [&str; 4] = ["access_key_id", "secret_access_key", "session_token", "credential_process"];
/// The settings by which a profile gets its key in a way that only AWS's tools know.
const BORROWED: [&str; 4] = ["source_profile", "credential_source", "sso_account_id", "login_session"];
/// Maximum time for a `credential_process`.
const PROGRAM_TIME: Duration = Duration::from_secs(60);

/// Settings by their names in lower case, without `aws_`.
#[derive(Clone, Default)]
pub struct Settings(BTreeMap<String, String>);

impl Settings {
    pub fn of_environment() -> Result<Settings> {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            name.into_string().ok().zip(value.into_string().ok())
        };
        Settings::read(&std::env::vars_os().filter_map(text).collect())
    }

    fn read(variables: &BTreeMap<String, String>) -> Result<Settings> {
        let mut settings = Settings::default();
        for prefix in ["AWS_", "MOSO_AWS_"] {
            let own = variables.iter().filter_map(|(name, value)| Some((name.strip_prefix(prefix)?, value)));
            settings = Settings::of(own).over(settings);
        }
        let file = |setting: &str, name: &str| {
            let usual = || variables.get("HOME").map(|home| format!("{home}/.aws/{name}"));
            sections(&settings.find(setting).map(str::to_owned).or_else(usual).unwrap_or_default())
        };
        let (mut config, mut keys) = (file("config_file", "config")?, file("shared_credentials_file", "credentials")?);
        let profile = settings.find("profile").or(settings.find("default_profile")).unwrap_or("default");
        let quoted = ["", "\"", "'"].map(|quote| format!("profile {quote}{profile}{quote}"));
        let general = quoted.iter().find_map(|name| config.remove(name)).or_else(|| config.remove(profile));
        if profile != "default" && general.is_none() && !keys.contains_key(profile) && !settings.has("access_key_id") {
            refuse!("the AWS profile {profile} was not found in ~/.aws/config or ~/.aws/credentials");
        }
        let (keys, mut general) = (keys.remove(profile).unwrap_or_default(), general.unwrap_or_default());
        // botocore tries the credentials file, then the program, and the key in the config file last.
        if keys.has("credential_process") || general.has("credential_process") {
            general.0.retain(|name, _| name == "credential_process" || !OF_KEY.contains(&&**name));
        }
        let mut found = keys.over(general);
        let services =
            found.find("services").and_then(|name| config.remove(&format!("services {name}"))).unwrap_or_default();
        // A web identity is exchanged at the site's own server, if there is one. Amazon's S3 servers do not offer STS.
        let sts = services.nested("sts");
        let [variable, configured] =
            [&settings, &found].map(|level| level.find("endpoint_url").filter(|url| !url.contains(".amazonaws.com")));
        let sts =
            Settings::of(variable.or(sts.find("endpoint_url")).or(configured).map(|url| ("endpoint_url_sts", url)));
        found = services.nested("s3").over(found.nested("s3").over(found.over(sts)));
        found.0.retain(|name, _| !settings.has("access_key_id") || !BORROWED.contains(&&**name));
        Ok(settings.over(found))
    }

    fn of(pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Settings {
        let pair = |name: &str, value: &str| {
            let name = name.trim().to_ascii_lowercase();
            let name = match name.trim_start_matches("aws_") {
                "token" | "security_token" => "session_token",
                "endpoint" => "endpoint_url",
                name => name,
            };
            (name.to_owned(), value.trim().to_owned())
        };
        let pairs = pairs.into_iter().map(|(name, value)| pair(name.as_ref(), value.as_ref()));
        Settings(pairs.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// The settings for one service, which are indented below a line such as `s3 =`.
    fn nested(&self, service: &str) -> Settings {
        Settings::of(self.find(service).unwrap_or_default().lines().filter_map(|line| line.split_once('=')))
    }

    /// These settings, and those of `lower` that they leave open.
    fn over(mut self, mut lower: Settings) -> Settings {
        if self.has("access_key_id") && self.has("secret_access_key") {
            lower.0.retain(|name, _| !OF_KEY.contains(&&**name));
        }
        if let Some(region) = self.0.remove("default_region") {
            self.0.entry("region".into()).or_insert(region);
        }
        lower.0.append(&mut self.0);
        lower
    }

    pub fn find(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.find(name).is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&&*value.to_ascii_lowercase()))
    }

    /// Whether a cloud gives this machine credentials. Elsewhere, asking for them would look like an outage.
    fn has_role(&self) -> bool {
        let says = |file: &str, start: &str| std::fs::read_to_string(file).is_ok_and(|text| text.starts_with(start));
        let is_ec2 =
            || says("/sys/devices/virtual/dmi/id/sys_vendor", "Amazon EC2") || says("/sys/hypervisor/uuid", "ec2");
        // With half of a pair, `object_store` would ask the metadata service instead, even where that is disabled.
        let named = [
            &["web_identity_token_file", "role_arn"][..],
            &["container_credentials_relative_uri"],
            &["container_credentials_full_uri", "container_authorization_token_file"],
        ];
        named.iter().any(|names| names.iter().all(|name| self.has(name)))
            || !self.is_on("ec2_metadata_disabled") && (self.metadata_endpoint().is_some() || is_ec2())
    }

    fn metadata_endpoint(&self) -> Option<&str> {
        self.find("metadata_endpoint").or(self.find("ec2_metadata_service_endpoint"))
    }

    /// Where credentials come from.
    pub fn source(&self, bucket: &str) -> Result<Source> {
        if self.is_on("skip_signature") {
            return Ok(Source::Anonymous);
        } else if BORROWED.iter().any(|name| self.has(name)) {
            refuse!(
                "the AWS profile gets its key from another profile or a login, which moso does not support: use a \
                 profile with `credential_process = aws configure export-credentials --profile NAME --format \
                 process`"
            );
        } else if self.has("access_key_id") || self.has("credential_process") {
            return Ok(Source::Own(tokio::sync::Mutex::default()));
        } else if !self.has_role() {
            let text = "no credentials found for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add them \
             to ~/.aws/credentials. For a public bucket, set AWS_SKIP_SIGNATURE=true";
            return Err(Error::Storage { text: text.into(), is_temporary: false });
        }
        let known =
            self.0.iter().filter_map(|(name, value)| Some((format!("aws_{name}").parse().ok()?, value.as_str())));
        let known = known.chain(self.metadata_endpoint().map(|address| (AmazonS3ConfigKey::MetadataEndpoint, address)));
        let builder = known.fold(AmazonS3Builder::new(), |builder, (name, value)| builder.with_config(name, value));
        let built = builder.with_bucket_name(bucket).build().map_err(|error| Error::storage(&error, false))?;
        Ok(Source::Cloud(built.credentials().clone(), AtomicBool::default()))
    }

    /// The key that the settings hold or that their program prints, and until when it can be used.
    fn key(&self) -> Result<(AwsCredential, SystemTime)> {
        let own = |name| self.find(name).map(str::to_owned);
        let (key_id, secret_key, token, end) = match (own("access_key_id"), own("secret_access_key")) {
            (Some(id), Some(secret)) => (id, secret, own("session_token"), None),
            (Some(_), None) => refuse!("the S3 secret key is missing: set AWS_SECRET_ACCESS_KEY"),
            _ => {
                let Printed { access_key_id, secret_access_key, session_token, expiration } = self.run_program()?;
                (access_key_id, secret_access_key, session_token, expiration)
            }
        };
        if token.iter().chain([&key_id]).any(|text| !text.bytes().all(|byte| byte.is_ascii_graphic())) {
            refuse!("the S3 access key or session token contains spaces or other invalid characters");
        }
        let end = end.and_then(|end| humantime::parse_rfc3339_weak(end.trim_end_matches("+00:00")).ok());
        Ok((
            AwsCredential { key_id, secret_key, token },
            end.map_or_else(|| SystemTime::now() + KEPT, |end| end - MARGIN),
        ))
    }

    fn run_program(&self) -> Result<Printed> {
        let mut command = std::process::Command::new("sh");
        command.args(["-c", self.find("credential_process").unwrap_or_default()]);
        let ran = command.output().context(|| "cannot run the credential_process of the AWS profile")?;
        serde_json::from_slice(&ran.stdout).map_err(|_| {
            let said = String::from_utf8_lossy(&ran.stderr);
            let text = format!(
                "the credential_process of the AWS profile did not return an access key ({}): {}",
                ran.status,
                said.trim()
            );
            Error::Storage { text, is_temporary: false }
        })
    }
}

/// A file that cannot be opened has none, because jobs often run with the `HOME` of another user.
fn sections(file: &str) -> Result<BTreeMap<String, Settings>> {
    let mut ini = Ini::new_cs();
    ini.set_multiline(true);
    ini.set_inline_comment_symbols(Some(&[]));
    let text = moso_fs::text::decode(&std::fs::read(file).unwrap_or_default());
    let text = text.map_err(|why| Error::Refused(format!("{file}: {why}")))?;
    let settings = |pairs: std::collections::HashMap<String, Option<String>>| {
        Settings::of(pairs.into_iter().filter_map(|(name, value)| Some((name, value?))))
    };
    Ok(ini.read(text).into_iter().flatten().map(|(name, pairs)| (name, settings(pairs))).collect())
}

/// What a `credential_process` prints.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Printed {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

/// Where credentials come from.
pub enum Source {
    Anonymous,
    /// The last key, and until when it is used.
    Own(tokio::sync::Mutex<Option<(Arc<AwsCredential>, SystemTime)>>),
    /// With whether it has ever given a key.
    Cloud(AwsCredentialProvider, AtomicBool),
}

impl Source {
    /// The key for the next request. It may have been renewed during a long transfer. A source that has worked
    /// before and fails now has an outage.
    pub async fn key(&self) -> Result<Option<Arc<AwsCredential>>> {
        match self {
            Source::Anonymous => Ok(None),
            Source::Cloud(cloud, has_worked) => {
                let key = cloud.get_credential().await.inspect(|_| has_worked.store(true, Relaxed));
                let failed = |error| Error::storage(&error, has_worked.load(Relaxed));
                key.map(Some).map_err(|error| {
                    failed(error).during("the cloud provider returned no credentials for S3 on this machine")
                })
            }
            Source::Own(last) => {
                let mut last = last.lock().await;
                if last.as_ref().is_none_or(|(_, end)| *end < SystemTime::now()) {
                    let renewed =
                        tokio::time::timeout(PROGRAM_TIME, blocking(|| Settings::of_environment()?.key())).await;
                    let late = || Error::Storage {
                        text: "the credential_process of the AWS profile timed out".into(),
                        is_temporary: true,
                    };
                    match renewed.unwrap_or_else(|_| Err(late())) {
                        Ok((key, end)) => *last = Some((Arc::new(key), end)),
                        Err(error) if last.is_none() => return Err(error),
                        Err(error) => return Err(Error::Storage { text: error.to_string(), is_temporary: true }),
                    }
                }
                Ok(last.as_ref().map(|(key, _)| key.clone()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"
[default]
region = eu-1
[profile site]
services = own
aws_access_key_id = unused
aws_secret_access_key = unused
credential_process = echo '{"Version": 1, "AccessKeyId": "made", "SecretAccessKey": "s", "Expiration": "2040-01-01T00:05:00+00:00"}'
[profile "my name"]
region = eu-3
[profile borrowed]
source_profile = default
[services own]
sts =
  endpoint_url = https://sts
s3 =
  endpoint_url = https://site
"#;

    fn read(variables: &[(&str, &str)]) -> Result<Settings> {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        std::fs::write(home.path().join(".aws/config"), CONFIG).unwrap();
        let keys = "[default]\r\naws_access_key_id=file\r\naws_secret_access_key = a#b\r\naws_session_token = t\r\n";
        std::fs::write(home.path().join(".aws/credentials"), keys).unwrap();
        // The machine that runs the tests may have a role.
        let fixed = [("HOME", home.path().to_str().unwrap()), ("AWS_EC2_METADATA_DISABLED", "true")];
        let all = variables.iter().copied().chain(fixed);
        Settings::read(&all.map(|(name, value)| (name.into(), value.into())).collect())
    }

    #[test]
    fn a_key_comes_from_variables_or_from_a_profile() {
        let key =
            |variables| read(variables).unwrap().key().map(|(key, _)| (key.key_id, key.secret_key, key.token)).unwrap();
        assert_eq!(key(&[]), ("file".into(), "a#b".into(), Some("t".into())));
        let own =
            [("AWS_ACCESS_KEY_ID", "job"), ("MOSO_AWS_ACCESS_KEY_ID", "own"), ("MOSO_AWS_SECRET_ACCESS_KEY", "s")];
        assert_eq!(key(&own), ("own".into(), "s".into(), None));
        assert_eq!(key(&[("AWS_PROFILE", "site")]).0, "made");
    }

    #[test]
    fn a_profile_names_the_server() {
        let site = read(&[("AWS_PROFILE", "site"), ("AWS_DEFAULT_REGION", "eu-2")]).unwrap();
        assert_eq!((site.find("endpoint_url"), site.find("region")), (Some("https://site"), Some("eu-2")));
        assert_eq!(humantime::format_rfc3339(site.key().unwrap().1).to_string(), "2040-01-01T00:00:00Z");
        assert_eq!(read(&[]).unwrap().find("region"), Some("eu-1"));
        assert_eq!(read(&[("AWS_PROFILE", "my name")]).unwrap().find("region"), Some("eu-3"));
    }

    #[test]
    fn missing_credentials_are_said_at_once() {
        let why = |variables| read(variables).and_then(|found| found.source("b")).err().unwrap().to_string();
        assert!(why(&[("AWS_PROFILE", "none")]).contains("profile none"));
        assert!(why(&[("AWS_PROFILE", "borrowed")]).contains("export-credentials"));
        assert!(why(&[("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")]).contains("no credentials"));
    }

    #[test]
    fn an_incomplete_role_does_not_enable_the_metadata_service() {
        for pair in [
            [("AWS_WEB_IDENTITY_TOKEN_FILE", "token"), ("AWS_ROLE_ARN", "role")],
            [("AWS_CONTAINER_CREDENTIALS_FULL_URI", "uri"), ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token")],
        ] {
            assert!(read(&pair).unwrap().has_role() && !read(&pair[..1]).unwrap().has_role(), "{pair:?}");
        }
    }

    #[test]
    fn a_web_identity_is_exchanged_at_the_configured_server() {
        for (variable, expected) in [
            (("AWS_PROFILE", "site"), Some("https://sts")),
            (("AWS_ENDPOINT_URL", "https://minio"), Some("https://minio")),
            (("AWS_ENDPOINT_URL", "https://s3.eu-west-1.amazonaws.com"), None),
            (("AWS_ENDPOINT_URL_S3", "https://minio"), None),
        ] {
            assert_eq!(read(&[variable]).unwrap().find("endpoint_url_sts"), expected, "{variable:?}");
        }
    }
}
