//! Finds the caller's token and X.509 certificate where the grid's tools keep them. They are read anew each time,
//! because other programs renew them.

use crate::settings::Settings;
pub use crate::settings::variable;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The files with a certificate and with its key.
pub(crate) type Identity = (PathBuf, PathBuf);

/// The token that WLCG's rules for bearer token discovery find.
pub fn bearer_token() -> Option<String> {
    let given = |prefix: &str| {
        let token = std::env::var(format!("{prefix}BEARER_TOKEN")).ok().and_then(|token| trimmed(&token));
        token.or_else(|| read_token(std::env::var(format!("{prefix}BEARER_TOKEN_FILE")).ok()?.as_ref()))
    };
    let name = format!("bt_u{}", rustix::process::geteuid().as_raw());
    let folders = variable("XDG_RUNTIME_DIR").into_iter().chain(["/tmp".into()]);
    let mut usual = folders.filter_map(|folder| own(Path::new(&folder).join(&name)));
    given("MOSO_").or_else(|| given("")).or_else(|| usual.find_map(|file| read_token(&file)))
}

/// The token with which Rucio's own client has last logged in.
pub(crate) fn kept_token(settings: &Settings) -> Option<String> {
    let usual = || {
        let user = variable("LOGNAME").or_else(|| variable("USER"))?;
        let vo = settings.find("vo").filter(|vo| *vo != "def").map(|vo| format!("@{vo}")).unwrap_or_default();
        let account = settings.find("account").map_or("default_account".into(), |name| format!("account_{name}"));
        own(std::env::temp_dir().join(format!("{user}/.rucio_{user}{vo}/auth_token_for_{account}")))
    };
    read_token(&settings.path("auth_token_file_path").or_else(usual)?)
}

/// The file with the caller's X.509 proxy.
pub fn proxy(settings: &Settings) -> Option<PathBuf> {
    let named = settings.path("client_proxy").or_else(|| settings.path("client_x509_proxy"));
    let usual = || own(format!("/tmp/x509up_u{}", rustix::process::geteuid().as_raw()).into());
    named.or_else(|| variable("X509_USER_PROXY").map(PathBuf::from)).or_else(usual)
}

/// What Rucio's server is shown.
pub(crate) fn for_login(settings: &Settings) -> Option<Identity> {
    match settings.find("auth_type")? {
        "x509" => {
            let certificate = settings.path("client_cert")?;
            Some((certificate.clone(), settings.path("client_key").unwrap_or(certificate)))
        }
        "x509_proxy" => proxy(settings).map(|file| (file.clone(), file)),
        _ => None,
    }
}

/// What storage servers are shown.
pub(crate) fn for_storage(settings: &Settings) -> Option<Identity> {
    proxy(settings).map(|file| (file.clone(), file)).or_else(|| for_login(settings))
}

/// Anybody can leave a file in a shared folder, and would then choose as whom this program acts.
fn own(file: PathBuf) -> Option<PathBuf> {
    file.metadata().is_ok_and(|found| found.uid() == rustix::process::geteuid().as_raw()).then_some(file)
}

fn read_token(file: &Path) -> Option<String> {
    trimmed(&moso_fs::text::read(file).ok()?)
}

fn trimmed(token: &str) -> Option<String> {
    Some(token.trim().to_owned()).filter(|token| !token.is_empty())
}
