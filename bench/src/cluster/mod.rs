//! The cluster that a command runs against: a running one, or local processes started for it.

pub mod access;
pub mod clock;
pub mod days;
pub mod http;
pub mod links;
pub mod metrics;
pub mod namespace;
pub mod reach;

use crate::args::Common;
use access::Access;
use anyhow::{Context, Result, anyhow};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use moso_client::{Client, ClientOptions, Code, Discovery, Error, TlsOptions, Token};
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::homes::{self, Homes};
use moso_proto::object::{Node, ShardTable, kind};
use namespace::Namespace;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::sleep;

/// Number of clients that connect at once.
const CONNECTING: usize = 32;
/// How long a call of the cleanup is retried. The run may have ended because the cluster is down.
const CLEANUP_RETRIES: Duration = Duration::from_secs(15);
/// How long the cleanup ignores signals. Programs such as `timeout` send theirs twice.
const REPEATED_SIGNAL: Duration = Duration::from_secs(1);

/// Ctrl-C, SIGTERM and SIGHUP end the command with an error.
pub async fn until_interrupted<T>(command: impl Future<Output = Result<T>>) -> Result<T> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot install a signal handler")?;
    tokio::select! {
        done = command => done,
        signal = tokio::signal::ctrl_c() => Err(signal.map_or_else(Into::into, |()| anyhow!("interrupted"))),
        _ = terminate.recv() => Err(anyhow!("terminated")),
        Ok(Some(())) = hangup(), if !ignores_hangup() => Err(anyhow!("the terminal was closed")),
    }
}

async fn hangup() -> std::io::Result<Option<()>> {
    Ok(signal(SignalKind::hangup())?.recv().await)
}

/// A handler would undo `nohup`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|signals| signals & 1 == 1)
}

/// Each worker has connections of its own.
pub fn raise_open_files_limit() -> Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).context("cannot raise the limit on open files")
}

/// Runs a command on the cluster named with `--connect` or `--login`, or on one that is started for it and stopped afterwards.
pub async fn on_cluster(common: &Common, command: impl AsyncFnOnce(&Target) -> Result<bool>) -> Result<bool> {
    reach::announce(common);
    on_target(common, Target::open(common).await?, command).await
}

/// Runs a command, and then cleans up and stops the cluster.
pub async fn on_target<T>(
    common: &Common,
    target: Target,
    command: impl AsyncFnOnce(&Target) -> Result<T>,
) -> Result<T> {
    until_interrupted(reach::inspect(common, &target)).await?;
    // Even printing panics if the output is a closed pipe, and the cleanup must still follow.
    let command = AssertUnwindSafe(command(&target)).catch_unwind();
    let done =
        until_interrupted(command.map(|done| done.unwrap_or_else(|_| Err(anyhow!("the command panicked"))))).await;
    let done = done.map_err(reach::explain_refusal);
    let cleaned = tokio::select! {
        cleaned = target.clean_up() => cleaned,
        interrupted = sleep(REPEATED_SIGNAL).then(|()| until_interrupted(std::future::pending())) => interrupted,
    };
    // The result stands, whether or not the cleanup succeeds.
    if let Err(error) = cleaned {
        let run = target.namespace.run();
        eprintln!("moso-bench: cannot clean up ({error:#}): run `moso-bench cleanup {run}` on the same cluster");
    }
    let closed = target.close(common.keep && done.is_ok()).await;
    done.and_then(|done| closed.map(|()| done))
}

/// Options of a client that waits as long as the run itself, so that submissions are repeated and not lost.
pub fn client_options(common: &Common) -> ClientOptions {
    ClientOptions { retry_budget: common.timeout, author: "moso-bench".to_owned(), ..ClientOptions::default() }
}

pub struct Target {
    addresses: Vec<String>,
    own: Option<Mutex<LocalCluster>>,
    options: ClientOptions,
    /// Supplies the addresses and credentials with `--login`.
    discovery: Option<Discovery>,
    pub namespace: Namespace,
    /// The data directories of the nodes that were started here.
    pub directories: Vec<PathBuf>,
}

impl Target {
    pub async fn open(common: &Common) -> Result<Target> {
        if common.connect.is_empty() {
            return Target::start(common, common.own_cluster("bench")).await;
        }
        let mut options = client_options(common);
        if common.discovery.is_none() {
            options.tls = common.ca.clone().map(|ca| TlsOptions { ca, ..TlsOptions::default() });
            options.token = common.token_file.clone().map(Token::File);
        }
        Ok(Target {
            addresses: common.connect.clone(),
            own: None,
            discovery: common.discovery.clone(),
            options,
            namespace: Namespace::random(),
            directories: Vec::new(),
        })
    }

    pub async fn start(common: &Common, options: LocalOptions) -> Result<Target> {
        let cluster = LocalCluster::start(options).await.context("cannot start the local cluster")?;
        let (addresses, options) = (cluster.addrs(), cluster.client_options(client_options(common)));
        // `--data` may name the directory of a cluster that has real work.
        let namespace = if cluster.is_new() { Namespace::default() } else { Namespace::random() };
        let directories = (1..=cluster.nodes()).map(|node| cluster.data(node)).collect();
        Ok(Target { addresses, own: Some(Mutex::new(cluster)), options, discovery: None, namespace, directories })
    }

    pub async fn local(&self) -> Result<MutexGuard<'_, LocalCluster>> {
        Ok(self.own.as_ref().context("this operation requires a cluster started by moso-bench")?.lock().await)
    }

    /// A new client. If the cluster was started here, it has only the rights of `access`.
    pub async fn client_as(&self, access: fn(&LocalCluster) -> Result<Access>) -> Result<Client> {
        let Some(own) = &self.own else { return self.client().await };
        let access = access(&*own.lock().await)?;
        access.client_with(self.options.clone()).await
    }

    /// Like [`client_as`](Self::client_as), for many.
    pub async fn clients_as(&self, access: fn(&LocalCluster) -> Result<Access>, count: u32) -> Result<Vec<Client>> {
        stream::iter(0..count).map(|_| self.client_as(access)).buffer_unordered(CONNECTING).try_collect().await
    }

    /// Fails if a node has exited. A command that has the cluster in its hands must check that itself.
    pub fn check(&self) -> Result<()> {
        Ok(self.own.iter().flat_map(Mutex::try_lock).try_for_each(|mut cluster| cluster.check())?)
    }

    /// PanDA's ports, if the cluster was started here.
    pub async fn panda_addresses(&self) -> Vec<String> {
        match &self.own {
            Some(own) => own.lock().await.panda_addrs(),
            None => Vec::new(),
        }
    }

    pub async fn client(&self) -> Result<Client> {
        self.connect(self.options.retry_budget).await
    }

    async fn connect(&self, retry_budget: Duration) -> Result<Client> {
        let options = ClientOptions { retry_budget, ..self.options.clone() };
        let client = match &self.discovery {
            Some(discovery) => discovery.connect(options).await,
            None => Client::connect_with(self.addresses.clone(), options).await.map_err(Into::into),
        };
        client.context("cannot connect to the cluster")
    }

    pub fn is_own(&self) -> bool {
        self.own.is_some()
    }

    pub fn describe(&self) -> String {
        match &self.own {
            Some(_) => format!("{} local nodes", self.addresses.len()),
            None => self.addresses.join(","),
        }
    }

    pub async fn kill(&self, nodes: &[u32]) -> Result<()> {
        let mut cluster = self.local().await?;
        nodes.iter().try_for_each(|&node| cluster.kill(node)).context("cannot kill a node")
    }

    /// Starts the nodes that are down, and waits until all are ready.
    pub async fn restore(&self) -> Result<()> {
        let mut cluster = self.local().await?;
        for node in 1..=cluster.nodes() {
            if cluster.pid(node).is_none() {
                cluster.start_node(node)?;
            }
        }
        cluster.wait_ready().await.context("the local cluster did not become ready")
    }

    /// Removes what the run has added to a cluster that existed before.
    async fn clean_up(&self) -> Result<()> {
        if !self.namespace.has_prefix() {
            return Ok(());
        }
        self.namespace.remove(&self.connect(CLEANUP_RETRIES).await?).await
    }

    /// Stops the cluster if it was started here; with `keep` only after Ctrl-C.
    async fn close(self, keep: bool) -> Result<()> {
        let Some(own) = self.own else {
            return Ok(());
        };
        if keep {
            println!("the cluster keeps running at {}; press Ctrl-C to stop it", self.addresses.join(","));
            tokio::signal::ctrl_c().await.context("cannot install a signal handler")?;
        }
        own.into_inner().stop().await.context("cannot stop the local cluster")
    }
}

/// The processes of the nodes that are running.
pub fn pids(cluster: &LocalCluster) -> Vec<u32> {
    (1..=cluster.nodes()).filter_map(|node| cluster.pid(node)).collect()
}

/// What a process has used so far, by the system's count.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    Ok(clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?.now()?.into())
}

pub async fn shard_table(client: &Client) -> Result<(ShardTable, u64)> {
    let object = client.get_object(kind::SHARDS, "table").await.context("cannot read the shard table")?;
    Ok((serde_json::from_str(&object.json)?, object.version))
}

/// The table of homes and its version. A new cluster has a handover in progress, even before the object exists.
pub async fn homes_table(client: &Client) -> Result<(Homes, u64)> {
    let found = client.find_object::<Homes>(kind::HOMES, homes::NAME).await;
    Ok(found.context("cannot read the table of homes")?.unwrap_or_default())
}

/// Starts or ends the drain of a node.
pub async fn set_drain(client: &Client, node: u32, drain: bool) -> Result<()> {
    for _ in 0..20 {
        let object = client.get_object(kind::NODE, &node.to_string()).await?;
        let known: Node = serde_json::from_str(&object.json)?;
        let put =
            client.put_object(kind::NODE, &node.to_string(), &Node { drain, ..known }, Some(object.version)).await;
        match put {
            Err(Error::Refused { code: Code::VersionMismatch, .. }) => {}
            other => return other.map(drop).map_err(Into::into),
        }
    }
    Err(anyhow!("the settings of node {node} kept changing during the update"))
}

/// The size of all files in a folder. Files that disappear meanwhile are ignored.
pub fn bytes_in(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}
