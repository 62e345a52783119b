//! Makes `rustls` configurations from files.

use super::Files;
use super::validity::Validity;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme, client::Resumption,
};
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

/// Maximum size of a file, bytes. Enough for hundreds of certificates.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Loaded {
    /// For clients and workers, who may send a certificate.
    pub api: Arc<ServerConfig>,
    pub http: Arc<ServerConfig>,
    /// For other nodes, which must send one.
    pub peer: Arc<ServerConfig>,
    pub dial: Arc<ClientConfig>,
    /// This node's certificate, followed by those that lead to the CA.
    pub chain: Vec<CertificateDer<'static>>,
    pub trusted: Vec<CertificateDer<'static>>,
    pub validity: Validity,
}

/// Reads the files. An error names the configuration key and the file.
pub(super) fn load(files: &Files) -> Result<Loaded, String> {
    let provider = Arc::new(moso_tls::provider());
    let trusted = certificates("tls_ca", &files.ca)?;
    let roots = Arc::new(roots(&files.ca, &trusted)?);
    let chain = certificates("tls_cert", &files.cert)?;
    let validity = Validity::of(&chain, &trusted).map_err(|error| wrong("tls_cert", &files.cert, error))?;
    let bytes = read_pem("tls_key", &files.key)?;
    let key = PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| wrong("tls_key", &files.key, error))?;
    let server = |must: bool| -> Result<ServerConfig, String> {
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let clients = if must { clients } else { clients.allow_unauthenticated() };
        let clients = clients.build().map_err(|error| wrong("tls_ca", &files.ca, error))?;
        let builder = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let builder = builder.expect("the provider has what its own versions need").with_client_cert_verifier(clients);
        builder
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|error| wrong("tls_cert", &files.cert, format!("it does not match tls_key: {error}")))
    };
    let with_protocols = |protocols: &[&[u8]]| -> Result<Arc<ServerConfig>, String> {
        let mut config = server(false)?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Ok(Arc::new(config))
    };
    // Nodes stay connected, so resuming sessions would gain nothing, and certificates must be verified each time.
    let mut peer = server(true)?;
    peer.send_tls13_tickets = 0;
    let dial = dial(provider.clone(), roots.clone(), &chain, &key).map_err(|e| wrong("tls_cert", &files.cert, e))?;
    Ok(Loaded {
        api: with_protocols(&[b"h2", moso_proto::direct::ALPN])?,
        http: with_protocols(&[b"http/1.1"])?,
        peer: Arc::new(peer),
        dial: Arc::new(dial),
        chain,
        trusted,
        validity,
    })
}

fn dial(
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<ClientConfig, Error> {
    let verifier = AnyNode {
        inner: WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| Error::General(error.to_string()))?,
        roots,
        provider: provider.clone(),
    };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(chain.to_vec(), key.clone_key())?;
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts any server certificate signed by the CA. The caller then checks the node's number in it, which is safer than
/// an address that may have belonged to another node.
#[derive(Debug)]
struct AnyNode {
    inner: Arc<WebPkiServerVerifier>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

fn roots(path: &Path, trusted: &[CertificateDer<'static>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots.add(certificate.clone()).map_err(|error| wrong("tls_ca", path, error))?;
    }
    Ok(roots)
}

fn certificates(key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let bytes = read_pem(key, path)?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    match read.map_err(|error| wrong(key, path, error))? {
        none if none.is_empty() => Err(wrong(key, path, "it contains no certificate")),
        certificates => Ok(certificates),
    }
}

/// Reads a text file, and returns it in UTF-8.
pub(crate) fn read(key: &str, path: &Path) -> Result<Vec<u8>, String> {
    let text = moso_fs::text::decode(&read_bytes(key, path)?);
    text.map(String::into_bytes).map_err(|error| wrong(key, path, error))
}

pub(crate) fn read_pem(key: &str, path: &Path) -> Result<Vec<u8>, String> {
    moso_fs::text::pem(&read_bytes(key, path)?).map_err(|error| wrong(key, path, error))
}

/// Reads a file, unless it is too large.
fn read_bytes(key: &str, path: &Path) -> Result<Vec<u8>, String> {
    let length = std::fs::metadata(path).map_err(|error| wrong(key, path, error))?.len();
    if length > FILE_BYTES_MAX {
        return Err(wrong(
            key,
            path,
            format!("the file is too large: {length} bytes, the maximum is {FILE_BYTES_MAX}"),
        ));
    }
    std::fs::read(path).map_err(|error| wrong(key, path, error))
}

fn wrong(key: &str, path: &Path, error: impl Display) -> String {
    format!("{key} = {}: {error}", path.display())
}
