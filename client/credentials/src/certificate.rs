//! Reads from an X.509 certificate what the TLS library does not tell: its validity, its issuer and its hosts.

use std::net::IpAddr;
use x509_parser::error::X509Error;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

/// Fields of a certificate. Reading it verifies nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// Beginning of its validity, Unix time in ms.
    pub start_ms: u64,
    /// End of its validity, Unix time in ms.
    pub end_ms: u64,
    /// Name of the authority that signed it (DER).
    pub issuer: Vec<u8>,
    /// Its own name (DER).
    pub subject: Vec<u8>,
    /// Its public key (DER).
    pub key: Vec<u8>,
    /// Host names and IP addresses for which it is valid.
    pub hosts: Vec<String>,
}

impl Certificate {
    /// Reads a certificate in DER.
    ///
    /// # Errors
    /// A message if it is malformed.
    pub fn read(der: &[u8]) -> Result<Certificate, String> {
        let malformed = |error: X509Error| format!("cannot parse the certificate: {error}");
        let (rest, parsed) = x509_parser::parse_x509_certificate(der).map_err(|error| malformed(error.into()))?;
        if !rest.is_empty() {
            return Err(format!("cannot parse the certificate: {} bytes follow its end", rest.len()));
        }
        let names = parsed.subject_alternative_name().map_err(malformed)?;
        let ms = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0) * 1_000;
        Ok(Certificate {
            start_ms: ms(parsed.validity().not_before),
            end_ms: ms(parsed.validity().not_after),
            issuer: parsed.issuer().as_raw().to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            key: parsed.public_key().raw.to_vec(),
            hosts: names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect(),
        })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    }
}
