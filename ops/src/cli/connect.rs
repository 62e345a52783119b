//! The options that say which cluster to use, and who the user is.

use anyhow::Result;
use clap::Args;
use moso_client::{Client, ClientOptions, ConnectError, Discovery};
use std::path::PathBuf;
use std::time::Duration;

/// How long to retry: a person is waiting.
const RETRY_BUDGET: Duration = Duration::from_secs(10);

/// How the nodes and the user prove who they are.
#[derive(Debug, Default, Args)]
pub struct Identity {
    /// CA certificate of the cluster (PEM). Connections are then encrypted, and nodes must prove that they belong to
    /// it.
    #[arg(long, global = true, env = "MOSO_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// File with the token that identifies you. MOSO_TOKEN may hold the token itself.
    #[arg(long, global = true, env = "MOSO_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Certificate that identifies you (PEM), instead of a token.
    #[arg(long, global = true, env = "MOSO_CERT", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of --cert (PEM).
    #[arg(long, global = true, env = "MOSO_KEY", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

impl Identity {
    /// The cluster with these addresses, or else the local one.
    pub fn discovery(&self, addresses: &[String]) -> Discovery {
        let given = |path: &Option<PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
        // Only MOSO_TOKEN has no option.
        let mut discovery = Discovery::from_env();
        discovery.addresses = addresses.to_vec();
        (discovery.ca, discovery.token_file) = (given(&self.ca), given(&self.token_file));
        (discovery.cert, discovery.key) = (given(&self.cert), given(&self.key));
        discovery
    }
}

pub async fn client(cluster: &Discovery) -> Result<Client, ConnectError> {
    cluster.connect(ClientOptions { retry_budget: RETRY_BUDGET, ..ClientOptions::default() }).await
}

/// Like [`client`], but waits for a cluster that does not answer yet.
pub async fn client_when_up(cluster: &Discovery) -> Result<Client, ConnectError> {
    let mut last = String::new();
    loop {
        let text = match client(cluster).await {
            Err(ConnectError::Cluster(error @ moso_client::Error::Unreachable { .. })) => error.to_string(),
            result => return result,
        };
        if text != last {
            eprintln!("moso: waiting for the cluster: {text}");
            last = text;
        }
    }
}
