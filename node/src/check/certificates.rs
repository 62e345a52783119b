//! Checks a node's certificate as other nodes and clients will.

use super::problem::{Problems, about, given};
use crate::config::Config;
use crate::net::tls::trust::{check_authority, date, valid_until};
use crate::net::tls::{Files, Tls, certificate};
use moso_proto::grant::{Named, Subject};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use std::path::Path;
use webpki::EndEntityCert;

const DAY_S: u64 = 86_400;
/// A certificate that ends within this time gets a warning, days.
const WARN_DAYS: u64 = 30;

type Chain = Vec<CertificateDer<'static>>;

pub(super) fn check(config: &Config, found: &mut Problems) {
    let authorities = given(&config.tls_ca).and_then(|path| found.take(read("tls_ca", path)));
    let chain = given(&config.tls_cert).and_then(|path| found.take(read("tls_cert", path)));
    let key = given(&config.tls_key).and_then(|path| found.take(read_key(path)));
    // While an authority is being replaced, the file has the old and the new one.
    if let Some(end) = authorities.iter().flatten().filter_map(valid_until).max() {
        check_end("tls_ca", &config.tls_ca, end, found);
    }
    let Some(chain) = chain else { return };
    let of_cert = |text: String| about("tls_cert", &config.tls_cert, text);
    let is_own = found.take(check_owner(config, &chain).map_err(of_cert)).is_some();
    let is_pair = key.is_some_and(|key| found.take(check_key(config, &chain, key).map_err(of_cert)).is_some());
    if let Some(end) = chain.iter().filter_map(valid_until).min() {
        check_end("tls_cert", &config.tls_cert, end, found);
    }
    check_host(config, &chain[0]).err().into_iter().for_each(|text| found.warning(of_cert(text)));
    let Some(authorities) = authorities else { return };
    found.take(check_authority(&chain, authorities, &config.tls_ca, config.members.len() > 1).map_err(of_cert));
    if is_own && is_pair {
        let files = Files { ca: config.tls_ca.clone(), cert: config.tls_cert.clone(), key: config.tls_key.clone() };
        found.take(Tls::open(files, &config.cluster, config.node));
    }
}

/// The certificates in a file: at least one.
pub(super) fn read(key: &str, path: &Path) -> Result<Chain, String> {
    let chain: Result<Chain, _> = CertificateDer::pem_slice_iter(&read_pem(key, path)?).collect();
    match chain.map_err(|error| about(key, path, error))? {
        none if none.is_empty() => Err(about(key, path, "it contains no certificate in PEM format")),
        chain => Ok(chain),
    }
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(&read_pem("tls_key", path)?)
        .map_err(|_| about("tls_key", path, "it contains no private key in unencrypted PEM format"))
}

fn read_pem(key: &str, path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).and_then(|bytes| moso_fs::text::pem(&bytes)).map_err(|error| about(key, path, error))
}

fn check_owner(config: &Config, chain: &Chain) -> Result<(), String> {
    let wanted = Named { cluster: config.cluster.clone(), subject: Subject::Node(config.node) };
    let owner = match certificate::named(chain)? {
        // A missing name or number is reported with the keys.
        named if named == wanted || config.cluster.is_empty() || config.node == 0 => return Ok(()),
        Named { cluster, subject: Subject::Node(node) } => format!("node {node} of cluster {cluster:?}"),
        Named { subject: Subject::User(grants), .. } => format!("the user {:?}", grants.user),
    };
    Err(format!("it belongs to {owner}, not to node {} of cluster {:?}", config.node, config.cluster))
}

fn check_key(config: &Config, chain: &Chain, key: PrivateKeyDer<'static>) -> Result<(), String> {
    let pair = CertifiedKey::from_der(chain.clone(), key, &moso_tls::provider());
    pair.map(drop).map_err(|error| format!("it does not match tls_key = {}: {error}", config.tls_key.display()))
}

/// Clients learn the node's address from `members`, and expect its host in the certificate.
fn check_host(config: &Config, own: &CertificateDer<'_>) -> Result<(), String> {
    let Some((host, _)) = config.own_member().and_then(|member| member.api.rsplit_once(':')) else { return Ok(()) };
    let host = host.trim_matches(['[', ']']);
    match (EndEntityCert::try_from(own), ServerName::try_from(host)) {
        (Ok(own), Ok(name)) if own.verify_is_valid_for_subject_name(&name).is_err() => Err(format!(
            "it is not valid for {host}, the host in this node's api address, so clients will reject it: create a \
             new certificate with `moso ca node --host {host}`"
        )),
        _ => Ok(()),
    }
}

fn check_end(key: &str, path: &Path, end: UnixTime, found: &mut Problems) {
    match end.as_secs().checked_sub(UnixTime::now().as_secs()).map(|left| left / DAY_S) {
        None => found.mistake(about(key, path, format!("the certificate expired at {}: renew it", date(end)))),
        Some(..WARN_DAYS) => {
            found.warning(about(key, path, format!("the certificate expires at {}: renew it", date(end))))
        }
        Some(_) => {}
    }
}
