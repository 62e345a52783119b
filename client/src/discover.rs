//! Finds the cluster as the command `moso` does: by environment variables, or else the one that `moso up` has started.

use crate::client::Client;
use crate::error::Error;
use crate::options::ClientOptions;
use crate::tls::{TlsOptions, Token};
use moso_proto::{Code, Secret};
use std::ffi::OsString;
use std::path::PathBuf;

/// Which cluster to use, and how to identify the caller. What is not set is taken from the local cluster.
///
/// ```no_run
/// use moso_client::{ClientOptions, Discovery};
///
/// # async fn example() -> Result<(), moso_client::ConnectError> {
/// let mut discovery = Discovery::from_env();
/// discovery.token_file = Some("/etc/moso/worker.token".into());
/// let client = discovery.connect(ClientOptions::default()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Discovery {
    /// API addresses (`host:port`) of some nodes: `MOSO_CONNECT`, separated by commas. Empty: the local cluster.
    pub addresses: Vec<String>,
    /// File with the cluster's CA certificate: `MOSO_CA`. Without it, only nodes on this machine can be used.
    pub ca: Option<PathBuf>,
    /// File with the caller's token: `MOSO_TOKEN_FILE`. It takes precedence over `token`.
    pub token_file: Option<PathBuf>,
    /// The caller's token itself: `MOSO_TOKEN`.
    pub token: Option<Secret>,
    /// File with the caller's certificate, instead of a token: `MOSO_CERT`.
    pub cert: Option<PathBuf>,
    /// File with the certificate's private key: `MOSO_KEY`.
    pub key: Option<PathBuf>,
}

/// Why no cluster could be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// No cluster is named, and no local one is running.
    #[error("{0}")]
    NoCluster(String),
    /// An address or a credential is malformed, or the settings contradict each other.
    #[error("{0}")]
    Invalid(String),
    /// The cluster does not answer, or refuses the caller.
    #[error(transparent)]
    Cluster(#[from] Error),
}

impl Client {
    /// Connects to the cluster that the command `moso` would use: the one in `MOSO_CONNECT`, or else the one that
    /// `moso up` has started on this machine. [`Discovery`] lists all variables.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn from_env() -> Result<Client, ConnectError> {
        Discovery::from_env().connect(ClientOptions::default()).await
    }
}

impl Discovery {
    /// Reads the environment variables. An empty variable counts as unset.
    pub fn from_env() -> Self {
        Self::from_variables(|name| std::env::var_os(name))
    }

    fn from_variables(read: impl Fn(&str) -> Option<OsString>) -> Self {
        let value = |name: &str| read(name).filter(|value| !value.is_empty());
        let text = |name: &str| value(name).map(|value| value.to_string_lossy().into_owned());
        let path = |name: &str| value(name).map(PathBuf::from);
        Discovery {
            addresses: text("MOSO_CONNECT").iter().flat_map(|list| list.split(',')).map(str::to_owned).collect(),
            ca: path("MOSO_CA"),
            token_file: path("MOSO_TOKEN_FILE"),
            token: text("MOSO_TOKEN").map(Secret::new),
            cert: path("MOSO_CERT"),
            key: path("MOSO_KEY"),
        }
    }

    /// Connects to the cluster. TLS options and a token in `options` take precedence; an empty author becomes `$USER`.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(&self, options: ClientOptions) -> Result<Client, ConnectError> {
        let (addresses, options) = self.resolve(options, local_cluster)?;
        match Client::connect_with(addresses, options).await {
            Err(error @ Error::Refused { code: Code::Invalid, .. }) => Err(ConnectError::Invalid(error.to_string())),
            connected => Ok(connected?),
        }
    }

    fn resolve(
        &self,
        mut options: ClientOptions,
        local: impl FnOnce() -> Result<Discovery, ConnectError>,
    ) -> Result<(Vec<String>, ClientOptions), ConnectError> {
        if self.cert.is_some() != self.key.is_some() {
            return Err(ConnectError::Invalid("a certificate needs its key: set both MOSO_CERT and MOSO_KEY".into()));
        }
        let named = self.addresses.iter().map(|address| address.trim()).filter(|address| !address.is_empty());
        let mut addresses: Vec<String> = named.map(str::to_owned).collect();
        let mut token = self.token_file.clone().map(Token::File).or_else(|| self.token.clone().map(Token::Text));
        let (mut ca, identity) = (self.ca.clone(), self.cert.clone().zip(self.key.clone()));
        if addresses.is_empty() {
            let local = local()?;
            let has_certificate = identity.is_some() || options.tls.as_ref().is_some_and(|tls| tls.identity.is_some());
            // The local cluster's token is its operator's, and must not stand in for the caller's own identity.
            token = token.or(local.token_file.filter(|_| !has_certificate).map(Token::File));
            (addresses, ca) = (local.addresses, ca.or(local.ca));
        }
        options.tls = options.tls.or(ca.map(|ca| TlsOptions { ca, identity, server_name: None }));
        options.token = options.token.or(token);
        if let Some(far) = addresses.iter().find(|address| options.tls.is_none() && !is_loopback(address)) {
            return Err(ConnectError::Invalid(format!(
                "{far} is not on this machine and needs TLS: give the cluster's CA certificate with --ca or MOSO_CA"
            )));
        }
        if options.author.is_empty() {
            options.author = std::env::var("USER").unwrap_or_default();
        }
        Ok((addresses, options))
    }
}

#[cfg(unix)]
fn local_cluster() -> Result<Discovery, ConnectError> {
    use crate::local::LocalAddress;
    Ok(LocalAddress::read(&LocalAddress::path())?.discovery())
}

#[cfg(not(unix))]
fn local_cluster() -> Result<Discovery, ConnectError> {
    Err(ConnectError::NoCluster("no cluster is named: set MOSO_CONNECT to host:port of a node".into()))
}

/// Whether an address (`host:port`) is on this machine. Plain text may be sent to no other.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a program with these variables connects to, beside a local cluster with TLS.
    fn resolve(variables: &[(&str, &str)]) -> Result<(Vec<String>, ClientOptions), ConnectError> {
        let read = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
        let local = Discovery {
            addresses: vec!["127.0.0.1:7".into()],
            ca: Some("/local/ca".into()),
            token_file: Some("/local/token".into()),
            ..Discovery::default()
        };
        Discovery::from_variables(read).resolve(ClientOptions::default(), || Ok(local))
    }

    #[test]
    fn without_addresses_the_local_cluster_is_used() {
        let (addresses, options) = resolve(&[("MOSO_CONNECT", ""), ("MOSO_CA", "")]).unwrap();
        assert_eq!((addresses, options.tls.unwrap().ca), (vec!["127.0.0.1:7".to_owned()], "/local/ca".into()));
        assert!(matches!(options.token, Some(Token::File(file)) if file.as_os_str() == "/local/token"));
    }

    #[test]
    fn a_caller_with_an_identity_does_not_become_the_local_operator() {
        assert!(matches!(resolve(&[("MOSO_TOKEN", "own")]).unwrap().1.token, Some(Token::Text(_))));
        let (_, options) = resolve(&[("MOSO_CERT", "c"), ("MOSO_KEY", "k")]).unwrap();
        assert!(options.token.is_none() && options.tls.unwrap().identity.is_some());
        assert!(matches!(resolve(&[("MOSO_CERT", "c")]), Err(ConnectError::Invalid(_))));
    }

    #[test]
    fn a_named_cluster_gets_nothing_of_the_local_one() {
        let (addresses, options) = resolve(&[("MOSO_CONNECT", "localhost:1, localhost:2,")]).unwrap();
        assert_eq!(addresses, ["localhost:1", "localhost:2"]);
        assert!(options.tls.is_none() && options.token.is_none());
    }

    #[test]
    fn plain_text_stays_on_this_machine() {
        for here in ["127.0.0.1:1", "localhost:7", "[::1]:7", "127.8.0.1:1"] {
            assert!(resolve(&[("MOSO_CONNECT", here)]).is_ok(), "{here}");
        }
        for far in ["10.0.0.1:1", "moso.example:7", "127.0.0.1.evil.example:1", "[::]:1"] {
            assert!(resolve(&[("MOSO_CONNECT", far)]).unwrap_err().to_string().contains("needs TLS"), "{far}");
            assert!(resolve(&[("MOSO_CONNECT", far), ("MOSO_CA", "ca")]).is_ok(), "{far}");
        }
    }
}
