//! The options that say which cluster to use, and who the user is.

use anyhow::Result;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use moso_client::local::Starting;
use moso_client::login::Contexts;
use moso_client::{Client, ClientOptions, ConnectError, Discovery, Source};
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

/// How long to retry: a person is waiting.
const RETRY_BUDGET: Duration = Duration::from_secs(10);

/// How the nodes and the user prove who they are.
#[derive(Debug, Default, Args)]
pub struct Identity {
    /// Context (saved login) to use instead of the current one; see `moso context`.
    #[arg(long, global = true, env = "MOSO_CONTEXT", value_name = "NAME", help_heading = "Connection")]
    context: Option<String>,
    /// CA certificate of the cluster (PEM). Enables TLS and is used to verify the nodes' certificates.
    #[arg(long, global = true, env = "MOSO_CA", value_name = "FILE", help_heading = "Connection")]
    ca: Option<PathBuf>,
    /// File with the token that identifies you. MOSO_TOKEN may hold the token itself.
    #[arg(long, global = true, env = "MOSO_TOKEN_FILE", value_name = "FILE", help_heading = "Connection")]
    token_file: Option<PathBuf>,
    /// Certificate that identifies you (PEM), instead of a token.
    #[arg(long, global = true, env = "MOSO_CERT", value_name = "FILE", requires = "key", help_heading = "Connection")]
    cert: Option<PathBuf>,
    /// Private key of --cert (PEM).
    #[arg(long, global = true, env = "MOSO_KEY", value_name = "FILE", requires = "cert", help_heading = "Connection")]
    key: Option<PathBuf>,
    /// Reach the cluster only through this address, such as a tunnel or relay that leads to its first node.
    #[arg(long, global = true, env = "MOSO_VIA", value_name = "HOST:PORT", help_heading = "Connection")]
    via: Option<String>,
    /// MOSO_TOKEN is for another cluster.
    #[arg(skip)]
    ignores_token: bool,
}

impl Identity {
    /// An option that names a cluster wins over the variables that name another. With MOSO_CONNECT go the variables
    /// beside it, because they are for its cluster. `is_elsewhere`: if the command names hosts, whether of another.
    pub fn prefer_options(&mut self, addresses: &mut Vec<String>, matches: &ArgMatches, is_elsewhere: Option<bool>) {
        let is_option = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        let is_variable = |id| matches.value_source(id) == Some(ValueSource::EnvVariable);
        if is_option("connect") && is_variable("context") {
            self.context = None;
        }
        if is_variable("connect") && is_elsewhere.unwrap_or(is_option("context")) {
            addresses.clear();
            self.ignores_token = true;
            self.via.take_if(|_| is_variable("via"));
            let files = [&mut self.ca, &mut self.token_file, &mut self.cert, &mut self.key];
            for (id, file) in ["ca", "token_file", "cert", "key"].into_iter().zip(files) {
                file.take_if(|_| is_variable(id));
            }
        }
    }

    /// The cluster with these addresses, or else that of a context or of `moso up`.
    pub fn discovery(&self, addresses: &[String]) -> Discovery {
        let given = |path: &Option<PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
        // Only MOSO_TOKEN has no option.
        let mut discovery = Discovery::from_env();
        discovery.addresses = addresses.to_vec();
        (discovery.ca, discovery.token_file) = (given(&self.ca), given(&self.token_file));
        (discovery.cert, discovery.key) = (given(&self.cert), given(&self.key));
        discovery.context = self.context.clone().filter(|name| !name.is_empty());
        discovery.via = self.via.clone().filter(|address| !address.is_empty());
        discovery.token.take_if(|_| self.ignores_token);
        discovery
    }
}

fn current_context() -> Option<String> {
    Contexts::of_user().ok()?.current().ok()?
}

/// Lets `moso up` take over from the user's context at once, and says so. `None`: there is no context.
pub fn take_over_from_context() -> Result<Option<Starting>> {
    let Some(name) = current_context() else { return Ok(None) };
    let starting = Starting::announce()?;
    eprintln!(
        "moso: while this local cluster is running, commands use it instead of context {name}; run `moso \
     context use {name}` to switch back"
    );
    Ok(Some(starting))
}

/// Reminds a person of a `moso up` that they may have forgotten in another terminal.
pub fn note_local_cluster(cluster: &Discovery) {
    if std::io::stderr().is_terminal()
        && cluster.context.is_none()
        && let Some(name) = current_context()
        && cluster.settings().is_ok_and(|settings| settings.source == Source::Local)
    {
        eprintln!("moso: using the local `moso up` cluster; run `moso context use {name}` to switch back");
    }
}

pub async fn client(cluster: &Discovery) -> Result<Client, ConnectError> {
    cluster.connect(ClientOptions { retry_budget: RETRY_BUDGET, ..ClientOptions::default() }).await
}

/// Like [`client`], but waits for a cluster that does not answer yet, up to `patience`.
pub async fn client_when_up(cluster: &Discovery, patience: Option<Duration>) -> Result<Client, ConnectError> {
    let (mut last, started) = (String::new(), std::time::Instant::now());
    loop {
        let text = match client(cluster).await {
            Err(ConnectError::Cluster(error))
                if error.is_retryable() && patience.is_none_or(|most| started.elapsed() < most) =>
            {
                error.to_string()
            }
            result => return result,
        };
        if text != last {
            eprintln!("moso: waiting for the cluster: {text}");
            last = text;
        }
    }
}
