//! Certificates and tokens of a local cluster, created in its folder.

use super::LocalError;
use crate::ca::{Authority, CaError, all_roles, private};
use moso_client::{ClientOptions, TlsOptions, Token};
use moso_proto::grant::Grants;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Validity of certificates; they are renewed at each start.
const DAYS: u32 = 365;
/// Validity of the operator's token; it is renewed at each start.
const TOKEN_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// Hosts at which clients reach the nodes.
const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

impl From<CaError> for LocalError {
    fn from(error: CaError) -> Self {
        LocalError::Options(error.to_string())
    }
}

/// What clients need to connect to a secure local cluster.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// Folder of the authority: see [`crate::ca`].
    pub folder: PathBuf,
    /// Certificate of the authority (PEM).
    pub ca: PathBuf,
    /// File with a token that has all roles.
    pub token: PathBuf,
    /// TLS configuration for HTTP requests to the nodes.
    pub(super) http: Arc<ClientConfig>,
}

/// The files that a node's configuration names.
#[derive(Clone, Debug, Serialize)]
pub(super) struct NodeFiles {
    tls_ca: PathBuf,
    tls_cert: PathBuf,
    tls_key: PathBuf,
    token_keys: PathBuf,
    session_keys: PathBuf,
}

impl Credentials {
    /// Creates or renews the files of these nodes and of the operator.
    pub(super) fn make(folder: &Path, cluster: &str, nodes: impl Iterator<Item = u32>) -> Result<Self, LocalError> {
        let folder = folder.join("ca");
        let authority = Authority::open_or_init(&folder, cluster)?;
        for node in nodes {
            authority.node(node, &HOSTS.map(str::to_owned), DAYS)?;
        }
        let user = std::env::var("USER").ok().filter(|user| moso_proto::grant::is_name(user));
        let grants = Grants { user: user.unwrap_or("operator".into()), groups: Vec::new(), roles: all_roles() };
        let token = folder.join("operator.token");
        let text = authority.token(grants.clone(), TOKEN_LIFETIME)?;
        private(&token, &text)?;
        let pair = authority.user(grants, DAYS)?;
        let http = http(&authority.ca(), &pair.cert, &pair.key)?;
        Ok(Credentials { ca: authority.ca(), folder, token, http })
    }

    /// Adds the CA certificate and the operator's token to a client's options.
    pub fn options(&self, options: ClientOptions) -> ClientOptions {
        let tls = TlsOptions { ca: self.ca.clone(), ..TlsOptions::default() };
        ClientOptions { tls: Some(tls), token: Some(Token::File(self.token.clone())), ..options }
    }

    /// The authority, to create more certificates and tokens.
    pub fn authority(&self) -> Result<Authority, CaError> {
        Authority::open(&self.folder)
    }

    pub(super) fn node(&self, node: u32) -> Result<NodeFiles, LocalError> {
        let authority = self.authority()?;
        let pair = authority.node_pair(node);
        Ok(NodeFiles {
            tls_ca: self.ca.clone(),
            tls_cert: pair.cert,
            tls_key: pair.key,
            token_keys: authority.token_keys(),
            session_keys: authority.session_keys(),
        })
    }
}

fn http(ca: &Path, cert: &Path, key: &Path) -> Result<Arc<ClientConfig>, LocalError> {
    let wrong = |path: &Path, error: String| LocalError::Options(format!("{}: {error}", path.display()));
    let certificates = |path: &Path| -> Result<Vec<CertificateDer<'static>>, LocalError> {
        let list = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
        list.map_err(|error| wrong(path, error.to_string()))
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca)? {
        roots.add(certificate).map_err(|error| wrong(ca, error.to_string()))?;
    }
    let private = PrivateKeyDer::from_pem_file(key).map_err(|error| wrong(key, error.to_string()))?;
    let config = ClientConfig::builder_with_provider(Arc::new(moso_tls::provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has what its own versions need")
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(cert)?, private)
        .map_err(|error| wrong(cert, error.to_string()))?;
    Ok(Arc::new(config))
}
