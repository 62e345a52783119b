//! Signs requests to a bucket, and tells its outages from its refusals.
//!
//! `object_store` signs, but does not send: it cannot name every key, hides the status of an answer, and can neither
//! resume an upload nor have the server check it by MD5.

use super::settings::{Settings, Source};
use crate::error::{Error, IoContext as _, Result, refuse};
use crate::storage::body;
use crate::storage::patience::{Motion, Patience};
use crate::storage::webdav::{header, is_outage};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequestBody;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Client, Method, Proxy, Response, StatusCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// What a signature wants escaped in a query, and in a key.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_KEY: &AsciiSet = &IN_QUERY.remove(b'/');
const ENCRYPTION: &str = "x-amz-server-side-encryption";
/// The codes with a status 4xx after which the same request may succeed.
const PASSING: [&str; 4] = ["RequestTimeout", "IncompleteBody", "OperationAborted", "ConditionalRequestConflict"];

/// The server of a bucket.
pub struct Server {
    pub bucket: String,
    settings: Settings,
    source: Source,
    http: Client,
    /// The server may name another one than the settings.
    region: Mutex<String>,
}

#[derive(Clone, Default)]
pub struct Request<'a> {
    pub method: Method,
    /// Empty: the request is about the bucket.
    pub key: &'a str,
    pub query: Vec<(&'a str, String)>,
    pub headers: Vec<(String, String)>,
    /// The part of a file that is the body.
    pub file: Option<(&'a Path, Range<u64>)>,
    pub text: String,
}

/// What a server says about a failure.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Failure {
    #[serde(skip)]
    pub status: StatusCode,
    pub code: String,
    message: String,
    region: String,
}

impl From<Failure> for Error {
    fn from(Failure { status, code, message, .. }: Failure) -> Error {
        let is_temporary = is_outage(status) || PASSING.contains(&&*code) || status.is_success();
        let said: String =
            [&code, &message].iter().filter(|said| !said.is_empty()).map(|said| format!(": {said}")).collect();
        let text = format!("the S3 server responded with status {status}{said}");
        if code == "BadDigest" { Error::Corrupt(text) } else { Error::Storage { text, is_temporary } }
    }
}

/// An answer with a status of success, or the server's own word on why not.
pub type Answer = std::result::Result<Response, Failure>;

impl Server {
    pub fn new(bucket: &str) -> Result<Server> {
        // `reqwest` needs a default. If the program has chosen one, this changes nothing.
        let _ = moso_tls::provider().install_default();
        let settings = Settings::of_environment()?;
        let wrong = |error: reqwest::Error| Error::storage(&error, false).during("invalid S3 settings");
        let mut http = Client::builder().redirect(reqwest::redirect::Policy::none()).http1_only();
        http = match settings.is_on("allow_invalid_certificates") {
            true => http.tls_danger_accept_invalid_certs(true),
            false => http.tls_backend_preconfigured(moso_tls::trusting(trusted(&settings)?).with_no_client_auth()),
        };
        if let Some(proxy) = settings.find("proxy_url") {
            let except = settings.find("proxy_excludes").and_then(reqwest::NoProxy::from_string);
            http = http.proxy(Proxy::all(proxy).map_err(wrong)?.no_proxy(except));
        }
        let region = Mutex::new(settings.find("region").unwrap_or("us-east-1").to_owned());
        let (source, http) = (settings.source(bucket)?, http.build().map_err(wrong)?);
        Ok(Server { bucket: bucket.to_owned(), settings, source, http, region })
    }

    /// Whether an ETag of the right form is the object's MD5. In Amazon's directory buckets it is not.
    pub fn has_md5_tags(&self) -> bool {
        self.settings
            .find("etag_is_md5")
            .map_or(!self.bucket.ends_with("--x-s3"), |_| self.settings.is_on("etag_is_md5"))
    }

    /// The headers that ask for the encryption of a new object.
    pub fn encryption(&self) -> Vec<(String, String)> {
        let kind = self.settings.find("server_side_encryption").filter(|kind| *kind != "sse-c");
        let (key, shares) = (self.settings.find("sse_kms_key_id"), self.settings.is_on("sse_bucket_key_enabled"));
        let all = [
            ("", kind),
            ("-aws-kms-key-id", kind.and(key)),
            ("-bucket-key-enabled", kind.and(shares.then_some("true"))),
        ];
        all.into_iter().filter_map(|(name, value)| Some((format!("{ENCRYPTION}{name}"), value?.to_owned()))).collect()
    }

    /// The headers with the caller's own key for encryption, which each request for an object needs.
    fn customer_key(&self) -> Vec<(String, String)> {
        let Some(key) = self.settings.find("sse_customer_key_base64") else { return Vec::new() };
        let sum = BASE64_STANDARD.encode(Md5::digest(BASE64_STANDARD.decode(key).unwrap_or_default()));
        let all = [("algorithm", "AES256"), ("key", key), ("key-md5", &sum)];
        all.map(|(name, value)| (format!("{ENCRYPTION}-customer-{name}"), value.to_owned())).into()
    }

    fn address(&self, request: &Request<'_>, region: &str) -> Result<String> {
        let (settings, bucket, key) = (&self.settings, &self.bucket, request.key);
        if key.split('/').any(|part| matches!(part, "." | "..")) {
            refuse!("the key {key:?} contains a `.` or `..` segment, which cannot be used in a URL: rename the object");
        }
        let is_hosted = settings.is_on("virtual_hosted_style_request");
        let zone = bucket
            .strip_suffix("--x-s3")
            .and_then(|rest| rest.rsplit_once("--"))
            .filter(|_| settings.is_on("s3_express"));
        let start = match (settings.find("endpoint_url_s3").or(settings.find("endpoint_url")), zone) {
            (Some(server), _) if !server.contains("://") => {
                refuse!("the S3 server address {server} must start with https://")
            }
            (Some(server), _) if is_hosted => server.trim_end_matches('/').to_owned(),
            (Some(server), _) if settings.find("addressing_style") == Some("virtual") => {
                server.trim_end_matches('/').replacen("://", &format!("://{bucket}."), 1)
            }
            (Some(server), _) => format!("{}/{bucket}", server.trim_end_matches('/')),
            (None, Some((_, zone))) => format!("https://{bucket}.s3express-{zone}.{region}.amazonaws.com"),
            (None, None) if is_hosted => format!("https://{bucket}.s3.{region}.amazonaws.com"),
            (None, None) => format!("https://s3.{region}.amazonaws.com/{bucket}"),
        };
        let path = if key.is_empty() { String::new() } else { format!("/{}", utf8_percent_encode(key, IN_KEY)) };
        let query = request.query.iter().enumerate().map(|(at, (name, value))| {
            format!("{}{name}={}", if at == 0 { '?' } else { '&' }, utf8_percent_encode(value, IN_QUERY))
        });
        Ok(start + &path + &query.collect::<String>())
    }

    async fn sign(&self, request: &Request<'_>, region: &str) -> Result<http::request::Parts> {
        let address = self.address(request, region)?;
        let wrong = |why: &dyn std::fmt::Display| Error::Refused(format!("cannot make a request for {address}: {why}"));
        let url = reqwest::Url::parse(&address).map_err(|error| wrong(&error))?;
        let own =
            if request.key.is_empty() || request.method == Method::DELETE { Vec::new() } else { self.customer_key() };
        let head = http::Request::builder().method(request.method.clone()).uri(url.as_str());
        let head = request.headers.iter().chain(&own).fold(head, |head, (name, value)| head.header(name, value));
        let mut signed = head.body(HttpRequestBody::from(request.text.clone())).map_err(|error| wrong(&error))?;
        if let Some(key) = self.source.key().await? {
            let service = if self.settings.is_on("s3_express") { "s3express" } else { "s3" };
            let pays = self.settings.is_on("request_payer") || self.settings.find("request_payer") == Some("requester");
            // A file is vouched for by its MD5, which is among the signed headers.
            let signer = AwsAuthorizer::new(&key, service, region).with_sign_payload(request.file.is_none());
            signer.with_request_payer(pays).try_authorize(&mut signed, None).map_err(|error| wrong(&error))?;
        }
        Ok(signed.into_parts().0)
    }

    /// Sends a request, and again if the server says that the bucket is in another region.
    pub async fn send(&self, request: &Request<'_>, patience: &Patience) -> Result<Answer> {
        let region = || self.region.lock().unwrap_or_else(PoisonError::into_inner);
        let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let assumed = region().clone();
        match self.send_to(request, &assumed, patience).await? {
            Err(failure) if is_name(&failure.region) && failure.region != assumed => {
                region().clone_from(&failure.region);
                self.send_to(request, &failure.region, patience).await
            }
            answer => Ok(answer),
        }
    }

    async fn send_to(&self, request: &Request<'_>, region: &str, patience: &Patience) -> Result<Answer> {
        let (head, motion) = (self.sign(request, region).await?, Arc::new(Motion::default()));
        let server = format!("the S3 server {}", head.uri.authority().map_or("", |server| server.as_str()));
        let sent = self.http.request(head.method, head.uri.to_string()).headers(head.headers);
        let sent = match &request.file {
            Some((path, part)) => sent.header("content-length", part.end - part.start).body(body::of(
                path,
                part.clone(),
                Duration::ZERO,
                &motion,
            )?),
            None if request.method == Method::POST => {
                // Joining the parts of an upload takes some servers minutes.
                motion.is_sent.store(!request.text.is_empty(), Relaxed);
                sent.header("content-length", request.text.len()).body(request.text.clone())
            }
            None => sent,
        };
        let answer = async {
            let reply = sent.send().await.map_err(|error| Error::http(&server, error))?;
            if reply.status().is_success() {
                return Ok(Ok(reply));
            }
            let (status, region) = (reply.status(), header(&reply, "x-amz-bucket-region").map(str::to_owned));
            let said: Failure = quick_xml::de::from_str(&reply.text().await.unwrap_or_default()).unwrap_or_default();
            Ok(Err(Failure { status, region: region.unwrap_or_else(|| said.region.clone()), ..said }))
        };
        patience.watch(&server, &motion, answer).await
    }
}

/// The system's CA certificates, and those in the settings.
fn trusted(settings: &Settings) -> Result<Vec<CertificateDer<'static>>> {
    let read = |file: &str| std::fs::read(file).context(|| format!("cannot read the AWS_CA_BUNDLE {file}"));
    let bundle = settings.find("ca_bundle").map(read).transpose()?.unwrap_or_default();
    let proxy = settings.find("proxy_ca_certificate").unwrap_or_default();
    let mut trusted = moso_tls::system_certificates();
    for (name, pem) in [("AWS_CA_BUNDLE", &bundle[..]), ("AWS_PROXY_CA_CERTIFICATE", proxy.as_bytes())] {
        let pem = moso_fs::text::pem(pem).context(|| format!("invalid {name}"))?;
        for certificate in CertificateDer::pem_slice_iter(&pem) {
            trusted.push(certificate.map_err(|error| Error::storage(&error, false).during(format!("invalid {name}")))?);
        }
    }
    Ok(trusted)
}

/// Reads an answer in XML. One that has begun as a success can still turn out to be a failure.
pub async fn read<T: DeserializeOwned>(
    reply: Response,
    patience: &Patience,
) -> Result<std::result::Result<T, Failure>> {
    let (server, status, motion) = ("the S3 server", reply.status(), Motion::default());
    motion.is_sent.store(true, Relaxed);
    let text = patience
        .watch(server, &motion, async { reply.text().await.map_err(|error| Error::http(server, error)) })
        .await?;
    if text.contains("<Error>") {
        return Ok(Err(Failure { status, ..quick_xml::de::from_str(&text).unwrap_or_default() }));
    }
    quick_xml::de::from_str(&text).map(Ok).map_err(|error| {
        Error::storage(&error, text.starts_with("<?xml")).during("the response is truncated or not from an S3 server")
    })
}
