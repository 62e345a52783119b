//! Finds the cluster as the command `moso` does: by environment variables, `moso login` or `moso up`.

use crate::error::Error;
use moso_proto::{Code, Secret};
use std::ffi::OsString;
use std::path::PathBuf;

/// Which cluster to use, and how to identify the caller.
///
/// With `context`, or without `addresses`, what is not set is taken from a context of `moso login` or from the cluster
/// of `moso up`: the named one, or else the one that was chosen or started last.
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
    /// API addresses (`host:port`) of some nodes: `MOSO_CONNECT`, separated by commas.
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
    /// Name of the context to use instead of the current one: `MOSO_CONTEXT`.
    pub context: Option<String>,
    /// The only address (`host:port`) to connect to, such as a tunnel's: `MOSO_VIA`. It must lead to the first of the
    /// cluster's addresses, for whose name the node's certificate is checked.
    pub via: Option<String>,
}

/// Why no cluster could be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// No cluster is named or logged in to, and no local one is running.
    #[error("{0}")]
    NoCluster(String),
    /// An address or a credential is malformed, or the settings contradict each other.
    #[error("{0}")]
    Invalid(String),
    /// A login has failed, or its files cannot be used.
    #[error("{0}")]
    Login(String),
    /// The cluster does not answer, or refuses the caller.
    #[error(transparent)]
    Cluster(#[from] Error),
}

impl Discovery {
    /// The value of `MOSO_TOKEN` that stands for no token, and rules out the credentials of `moso login` and `moso up`.
    pub const NO_TOKEN: &'static str = "none";

    /// Reads the environment variables. An empty variable counts as unset.
    pub fn from_env() -> Self {
        Self::from_variables(|name| std::env::var_os(name))
    }

    pub(crate) fn from_variables(read: impl Fn(&str) -> Option<OsString>) -> Self {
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
            context: text("MOSO_CONTEXT"),
            via: text("MOSO_VIA"),
        }
    }
}

impl ConnectError {
    pub(crate) fn of(error: Error) -> Self {
        match error {
            Error::Refused { code: Code::Invalid, .. } => ConnectError::Invalid(error.to_string()),
            error => ConnectError::Cluster(error),
        }
    }
}

/// Whether an address (`host:port`) is on this machine. Plain text may be sent to no other.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
