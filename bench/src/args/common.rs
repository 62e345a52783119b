//! The options that all commands share, and the cluster that they select.

use super::{Invocation, duration};
use anyhow::Context as _;
use clap::{Args, ValueEnum};
use moso_client::{Discovery, Source};
use moso_local::{LocalCluster, LocalOptions};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Options of every command.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Addresses of a running cluster (host:port,…); by default, a local cluster is started
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT")]
    pub connect: Vec<String>,
    /// Load the running cluster that the `moso` command uses: that of MOSO_CONNECT, `moso login` or `moso up`
    #[arg(long, global = true)]
    pub login: bool,
    /// Load the running cluster of this saved login (see `moso context`); implies --login
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Number of nodes in the local cluster (default: 3)
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub nodes: Option<u32>,
    /// Number of shards in the local cluster (default: 6, or 64 for --production, --workload, `compare` and `scale-out`)
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4_095))]
    pub shards: Option<u16>,
    /// Data directory of the local cluster; a temporary directory by default
    #[arg(long, global = true, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Start the cluster with TLS and tokens
    #[arg(long, global = true)]
    pub tls: bool,
    /// Start the cluster with production settings: TLS and tokens, 64 shards, 4 reactors and 4 API threads
    #[arg(long, global = true)]
    pub production: bool,
    /// CA certificate (PEM) of the running cluster
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// File with an operator's token for the running cluster
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Leave the local cluster running at the end, until Ctrl-C
    #[arg(long, global = true)]
    pub keep: bool,
    /// Write the report as JSON
    #[arg(long, global = true, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write an SVG chart of the jobs and their costs over time
    #[arg(long, global = true, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Write all latency percentiles (text, HdrHistogram's format)
    #[arg(long, global = true, value_name = "FILE")]
    pub hdr: Option<PathBuf>,
    /// Random seed
    #[arg(long, global = true, default_value_t = 1)]
    pub seed: u64,
    /// Number of load generator threads
    #[arg(long, global = true, default_value_t = 2, value_parser = clap::builder::RangedU64ValueParser::<usize>::from(1..=1_024))]
    pub threads: usize,
    /// Timeout: give up when no job has made progress for this long
    #[arg(long = "patience", value_name = "PATIENCE", global = true, default_value = "180s", value_parser = duration)]
    pub timeout: Duration,
    /// How long to wait before reading the nodes' counters, which are updated with a delay
    #[arg(long, global = true, default_value = "1500ms", value_parser = duration)]
    pub settle: Duration,
    /// Cause this damage on purpose, to see that the run fails
    #[arg(long, global = true, value_enum, value_delimiter = ',', hide = true)]
    pub plant: Vec<Plant>,
    /// How to connect with `--login`.
    #[arg(skip)]
    pub discovery: Option<Discovery>,
    #[arg(skip)]
    pub invocation: Arc<Invocation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// A submission counts as acknowledged, but is not sent
    Lost,
    /// A submission is sent twice
    Doubled,
    /// A payload is changed on its way
    Payload,
    /// The nodes get work that grows with the number of ended jobs
    Ageing,
}

impl Common {
    pub fn uses_login(&self) -> bool {
        self.login || self.context.is_some()
    }

    /// Applies `--login`. Afterwards, `connect` is empty only if a local cluster is to be started.
    pub fn find_cluster(&mut self) -> anyhow::Result<()> {
        if !self.uses_login() {
            anyhow::ensure!(self.token_file.is_none() || self.ca.is_some(), "--token-file requires --ca");
            return Ok(());
        }
        let mut discovery = Discovery::from_env();
        // As in `moso`, an option that names a cluster wins over the variables that describe another.
        if self.context.is_some() && self.connect.is_empty() && !discovery.addresses.is_empty() {
            discovery = Discovery::default();
        }
        if self.context.is_some() || !self.connect.is_empty() {
            discovery.context.clone_from(&self.context);
        }
        if !self.connect.is_empty() {
            discovery.addresses.clone_from(&self.connect);
        }
        discovery.ca = self.ca.clone().or(discovery.ca);
        discovery.token_file = self.token_file.clone().or(discovery.token_file);
        let settings = discovery.settings()?;
        anyhow::ensure!(!settings.addresses.is_empty(), "{} has no addresses: log in again", settings.source);
        // The run stays on its cluster if the user switches to another context meanwhile.
        match settings.source {
            Source::Context(name) => discovery.context = Some(name),
            Source::Local => discovery.context = Some(moso_client::login::LOCAL.to_owned()),
            _ => {}
        }
        (self.connect, self.discovery) = (settings.addresses, Some(discovery));
        Ok(())
    }

    /// The options of a local cluster with this name.
    pub fn own_cluster(&self, name: &str) -> LocalOptions {
        let threads = ["MOSO_NODE_REACTORS", "MOSO_NODE_API_THREADS"].map(|name| (name.into(), "4".into()));
        LocalOptions {
            nodes: self.nodes.unwrap_or(3),
            shards: self.shards.unwrap_or(if self.production { 64 } else { 6 }),
            data: self.data.clone(),
            cluster: name.to_owned(),
            secure: self.tls || self.production,
            env: if self.production { threads.into() } else { Vec::new() },
            ..LocalOptions::default()
        }
    }

    pub fn require_spare_node(&self) -> anyhow::Result<()> {
        let nodes = self.own_cluster("").nodes;
        anyhow::ensure!(
            nodes >= 3,
            "a cluster needs at least 3 nodes to survive the loss of one, but --nodes is {nodes}"
        );
        Ok(())
    }

    /// Like [`own_cluster`](Self::own_cluster), for a command that changes settings, clocks or queues with fixed names.
    pub fn dedicated_cluster(&self, name: &str) -> anyhow::Result<LocalOptions> {
        let found = self.data.as_deref().map(LocalCluster::name_in).transpose()?.flatten();
        if let Some(other) = found.filter(|found| found != name) {
            anyhow::bail!(
                "--data contains the cluster {other:?}, which this command could damage: use an empty directory"
            );
        }
        Ok(self.own_cluster(name))
    }

    /// A temporary directory for one of several clusters or servers, inside `--data` if that is given.
    pub fn scratch_directory(&self) -> anyhow::Result<tempfile::TempDir> {
        let parent = self.data.clone().unwrap_or_else(std::env::temp_dir);
        let made = std::fs::create_dir_all(&parent).and_then(|()| tempfile::tempdir_in(&parent));
        made.with_context(|| format!("cannot create a directory in {}", parent.display()))
    }
}
