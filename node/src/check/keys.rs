//! Checks the keys of tokens and sessions, and the issuers with their files.

use super::certificates;
use super::problem::{Problems, about, given};
use crate::config::Config;
use crate::net::tls::read_file;
use crate::serve::identity::{Issuer, SessionKeys, Tokens};
use std::path::Path;

pub(super) fn check(config: &Config, found: &mut Problems) {
    if let Some(path) = given(&config.session_keys)
        && let Some(bytes) = found.take(read_file("session_keys", path))
    {
        found.take(SessionKeys::from_json(&bytes).map_err(|error| about("session_keys", path, error)));
    }
    if let Some(path) = given(&config.token_keys)
        && found.take(read_file("token_keys", path)).is_some()
    {
        found.take(Tokens::read(&config.cluster, Some(path), None).map_err(|error| format!("token_keys: {error}")));
    }
    if let Some(path) = given(&config.token_issuers) {
        found.take(Tokens::read(&config.cluster, None, Some(path)));
        check_files_of_issuers(config, path, found);
    }
}

/// The node stops at the first bad file, and reads `keys_ca` only when it fetches keys.
fn check_files_of_issuers(config: &Config, path: &Path, found: &mut Problems) {
    let issuers = read_file("token_issuers", path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let (issuers, folder): (Vec<Issuer>, _) = (issuers.unwrap_or_default(), path.parent().unwrap_or(Path::new(".")));
    for issuer in issuers {
        let of_issuer = |error: String| format!("token_issuers: {}: {error}", issuer.issuer);
        if let Some(file) = issuer.keys.as_ref().filter(|keys| !keys.contains("://")) {
            found.take(Tokens::read(&config.cluster, Some(&folder.join(file)), None).map_err(of_issuer));
        }
        if let Some(file) = &issuer.keys_ca {
            found.take(certificates::read("keys_ca", &folder.join(file)).map_err(of_issuer));
        }
    }
}
