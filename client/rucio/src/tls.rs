//! The authorities that a client trusts, and the certificate that it shows.

use crate::SILENCE;
use crate::credentials::{self, Identity};
use crate::error::{Error, Result};
use crate::settings::{Settings, variable};
use moso_fs::text::pem;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// Where grid sites keep their authorities.
const GRID_AUTHORITIES: &str = "/etc/grid-security/certificates";

/// Makes a client that shows the certificate which `find` names.
pub(crate) fn client(settings: &Settings, find: fn(&Settings) -> Option<Identity>) -> Result<reqwest::ClientBuilder> {
    let mut tls =
        moso_tls::trusting(authorities(settings)?).with_client_cert_resolver(Arc::new(Renewed(settings.clone(), find)));
    // A resumed session shows no certificate, so the server would keep an expired proxy or lose its chain.
    tls.resumption = rustls::client::Resumption::disabled();
    Ok(reqwest::Client::builder().connect_timeout(SILENCE).tls_backend_preconfigured(tls))
}

fn authorities(settings: &Settings) -> Result<Vec<CertificateDer<'static>>> {
    let grid = variable("X509_CERT_DIR").map_or_else(|| GRID_AUTHORITIES.into(), PathBuf::from);
    let mut trusted = certificates(&grid).unwrap_or_default();
    if let Some(path) = settings.path("ca_cert") {
        match certificates(&path) {
            Ok(found) => trusted.extend(found),
            // Rucio's client does not look there then.
            Err(_) if !trusted.is_empty() => {}
            Err(error) => {
                return Err(Error::Settings(format!("cannot read Rucio's ca_cert {}: {error}", path.display())));
            }
        }
    }
    trusted.extend(moso_tls::system_certificates());
    Ok(trusted)
}

/// The certificates in a file, or in the files of a folder.
fn certificates(path: &Path) -> std::io::Result<Vec<CertificateDer<'static>>> {
    if !path.is_dir() {
        return Ok(CertificateDer::pem_slice_iter(&pem(&std::fs::read(path)?)?).flatten().collect());
    }
    // Lists of revoked certificates, such as `1a2b.r0`, are large.
    let is_certificate = |file: &PathBuf| {
        let ending = file.extension().and_then(|ending| ending.to_str()).unwrap_or_default();
        file.is_file() && (matches!(ending, "pem" | "crt" | "cer") || ending.parse::<u8>().is_ok())
    };
    let files = std::fs::read_dir(path)?.flatten().map(|entry| entry.path()).filter(is_certificate);
    Ok(files.flat_map(|file| certificates(&file).unwrap_or_default()).collect())
}

/// Reads a certificate and its key. `Err`: why they cannot be used.
pub(crate) fn load((certificate, key): &Identity) -> std::result::Result<CertifiedKey, String> {
    let (shown, key_file) = (certificate.display(), key.display());
    let chain = certificates(certificate).map_err(|error| format!("cannot read the certificate {shown}: {error}"))?;
    if chain.is_empty() {
        return Err(format!("{shown} has no certificate in PEM format"));
    }
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(['-', ':', 'T'], "");
    if chain.iter().filter_map(|link| valid_until(link)).any(|end| end < &now.as_bytes()[2..]) {
        return Err(format!("the certificate {shown} has expired: renew it"));
    }
    let key = std::fs::read(key)
        .and_then(|bytes| pem(&bytes))
        .map_err(rustls::pki_types::pem::Error::Io)
        .and_then(|bytes| PrivateKeyDer::from_pem_slice(&bytes))
        .map_err(|error| format!("cannot read an unencrypted private key from {key_file}: {error}"))?;
    let key = aws_lc_rs::sign::any_supported_type(&key)
        .map_err(|_| format!("the key in {key_file} must be RSA (at least 2,048 bits), ECDSA or Ed25519"))?;
    // rustls's own check of the pair refuses the extension that makes a certificate a proxy.
    Ok(CertifiedKey::new(chain, key))
}

/// The end of a certificate's validity as `YYMMDDhhmmssZ`. `None`: it is after 2049, and has another form.
fn valid_until(certificate: &[u8]) -> Option<&[u8]> {
    // A sequence of two times of 13 bytes each.
    let is_validity = |bytes: &&[u8]| bytes[..4] == [0x30, 30, 0x17, 13] && bytes[17..19] == [0x17, 13];
    certificate.windows(32).find(is_validity).map(|bytes| &bytes[19..])
}

/// Reads the certificate for each connection, because a proxy lasts some hours only.
#[derive(Debug)]
struct Renewed(Settings, fn(&Settings) -> Option<Identity>);

impl ResolvesClientCert for Renewed {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // A forgotten proxy would end the handshake with a server that takes a token as well.
        load(&self.1(&self.0)?).ok().map(Arc::new)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl Settings {
    /// Says which certificate storage servers are shown, or why there is none.
    pub fn storage_certificate(&self) -> String {
        match credentials::for_storage(self) {
            Some(files) => load(&files).map_or_else(|why| why, |_| format!("the certificate {}", files.0.display())),
            None => "no certificate (X509_USER_PROXY)".into(),
        }
    }
}
