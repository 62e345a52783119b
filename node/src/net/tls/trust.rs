//! Checks a node's own certificate against the CAs that it trusts.

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use webpki::{EndEntityCert, Error, KeyUsage};

pub fn check_authority(
    chain: &[CertificateDer<'_>],
    authorities: Vec<CertificateDer<'_>>,
    ca: &Path,
    has_peers: bool,
) -> Result<(), String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let own = EndEntityCert::try_from(&chain[0]).map_err(|error| format!("cannot parse the certificate: {error}"))?;
    // Its end is reported separately.
    let time = chain.iter().filter_map(valid_until).fold(UnixTime::now(), UnixTime::min);
    let algorithms = moso_tls::provider().signature_verification_algorithms.all;
    let verify = |usage| own.verify_for_usage(algorithms, &roots.roots, &chain[1..], time, usage, None, None).map(drop);
    match verify(KeyUsage::server_auth()).and_then(|()| has_peers.then(KeyUsage::client_auth).map_or(Ok(()), verify)) {
        Ok(()) => Ok(()),
        Err(Error::CertNotValidYet { not_before, .. }) => {
            Err(format!("it is not valid until {}: check this machine's clock", date(not_before)))
        }
        Err(Error::UnknownIssuer | Error::InvalidSignatureForPublicKey) => {
            Err(format!("it is not signed by any CA in tls_ca = {}", ca.display()))
        }
        Err(error) => Err(format!("other nodes and clients will reject it: {error}")),
    }
}

/// The end of a certificate's validity. webpki tells it only in the error for a later time.
pub fn valid_until(certificate: &CertificateDer<'_>) -> Option<UnixTime> {
    let never = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let parsed = EndEntityCert::try_from(certificate).ok()?;
    match parsed.verify_for_usage(&[], &[], &[], never, KeyUsage::server_auth(), None, None) {
        Err(Error::CertExpired { not_after, .. }) => Some(not_after),
        _ => None,
    }
}

pub fn date(time: UnixTime) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs())).to_string()
}
