//! The cryptography behind all TLS connections, and the verification of servers outside the cluster, such as storage
//! systems and identity providers.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and rustls does not accept a CA certificate from a
//! server. curl and Python do if that very certificate is trusted, and so does this crate.

#![warn(missing_docs)]

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use std::sync::Arc;

/// The cipher suites, key exchanges and signature algorithms of every connection: the defaults of rustls.
pub fn provider() -> CryptoProvider {
    aws_lc_rs::default_provider()
}

/// The CA certificates of the operating system. A minimal container has none.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Configures a client that accepts servers whose certificate is one of `trusted`, or is issued by one of them.
/// Malformed certificates are ignored.
pub fn trusting(trusted: Vec<CertificateDer<'static>>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default protocol versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(trusted)))
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(trusted: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Verifier { trusted, roots, algorithms: provider().signature_verification_algorithms }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all) {
            // webpki has already checked the validity period when it reports this error. A test depends on that order.
            Err(Error::InvalidCertificate(CertificateError::Other(cause)))
                if matches!(cause.0.downcast_ref::<webpki::Error>(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                if !self.trusted.contains(certificate) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
            }
            result => result?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
    use std::time::Duration;

    #[test]
    fn a_self_signed_certificate_must_be_trusted_current_and_for_the_host() {
        for is_ca in [IsCa::Ca(BasicConstraints::Unconstrained), IsCa::NoCa] {
            let mut params = CertificateParams::new(["s3.example".to_owned()]).unwrap();
            (params.is_ca, params.not_before, params.not_after) =
                (is_ca, date_time_ymd(2020, 1, 1), date_time_ymd(2030, 1, 1));
            let [own, other] =
                [(); 2].map(|()| params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone());
            let accepts = |trusted: Option<&CertificateDer<'static>>, host: &'static str, year: u64| {
                let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
                let verifier = Verifier::new(trusted.into_iter().cloned().collect());
                verifier.verify_server_cert(&own, &[], &host.try_into().unwrap(), &[], now).is_ok()
            };
            assert!(accepts(Some(&own), "s3.example", 2025));
            assert!(!accepts(Some(&own), "other.example", 2025));
            assert!(!accepts(Some(&own), "s3.example", 2015));
            assert!(!accepts(Some(&own), "s3.example", 2035));
            assert!(!accepts(Some(&other), "s3.example", 2025));
            assert!(!accepts(None, "s3.example", 2025));
        }
    }
}
