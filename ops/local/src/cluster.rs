//! A cluster of node processes on loopback.

mod growth;

use super::LocalError;
use super::config::{Record, config_path, log_path};
use super::hooks::{Hooks, NoHooks};
use super::node::{Process, tail};
use super::ports::Ports;
use super::probe::{is_ready, page, view};
use super::secure::Credentials;
use moso_client::ClientOptions;
use moso_proto::object::Node;
use moso_proto::view::Cluster;
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Environment variable with the path of the node program.
const BINARY_ENV: &str = "MOSO_NODE";
/// How often to ask a starting node whether it is ready.
const POLL: Duration = Duration::from_millis(25);
/// Maximum number of attempts to start a cluster whose ports other processes have taken.
const STARTS_MAX: u32 = 3;
/// Maximum time for a node to exit after SIGTERM; then it is killed.
const STOP_GRACE: Duration = Duration::from_secs(30);

/// Which nodes must be ready.
#[derive(Clone, Copy, PartialEq)]
enum Wanted {
    Any,
    All,
}

#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// Number of nodes. Default 3.
    pub nodes: u32,
    /// Number of shards with which the cluster is created, 1..=4095. Default 6.
    pub shards: u16,
    /// Replicas of each shard; the maximum is the number of nodes. Default 3, or 1 with fewer than three nodes.
    pub replicas: Option<u32>,
    /// Cluster name. Default `local`.
    pub cluster: String,
    /// Folder for data and logs, which is kept. If it already holds a cluster, that one is started again on its old
    /// ports. `None`: a temporary folder, deleted at the end.
    pub data: Option<PathBuf>,
    /// The node program. `None`: `$MOSO_NODE`, or `moso-node` next to the running program.
    pub binary: Option<PathBuf>,
    /// Environment variables for the nodes, in addition to those of this process.
    pub env: Vec<(String, String)>,
    /// Hooks that disturb the nodes. Default: none.
    pub hooks: Arc<dyn Hooks>,
    /// Use TLS and tokens, created in the cluster's folder, instead of plain text without authentication. Default: no.
    pub secure: bool,
    /// First of four consecutive ports for each node of a new cluster. `None`: ports that are free.
    pub port: Option<u16>,
    /// Maximum time to wait until the nodes are ready. Default 60 s.
    pub ready_timeout: Duration,
}

impl Default for LocalOptions {
    fn default() -> Self {
        LocalOptions {
            nodes: 3,
            shards: 6,
            replicas: None,
            cluster: "local".into(),
            data: None,
            binary: None,
            env: Vec::new(),
            hooks: Arc::new(NoHooks),
            secure: false,
            port: None,
            ready_timeout: Duration::from_secs(60),
        }
    }
}

/// A cluster of `moso-node` processes on 127.0.0.1. Dropping it kills and reaps what still runs.
///
/// ```no_run
/// use moso_local::{LocalCluster, LocalOptions};
///
/// # async fn example() -> Result<(), moso_local::LocalError> {
/// let mut cluster = LocalCluster::start(LocalOptions::default()).await?;
/// println!("{}", cluster.addrs().join(","));
/// cluster.kill(2)?;
/// cluster.restart(2).await?;
/// cluster.stop().await
/// # }
/// ```
pub struct LocalCluster {
    // Declared before the folder, so that processes end before it is deleted.
    processes: Vec<Option<Process>>,
    record: Record,
    ports: Ports,
    options: LocalOptions,
    credentials: Option<Credentials>,
    binary: PathBuf,
    folder: PathBuf,
    /// The folder held no cluster before.
    is_new: bool,
    _temporary: Option<TempDir>,
}

impl LocalCluster {
    /// Starts a cluster and waits until every node is ready.
    ///
    /// # Errors
    /// See [`LocalError`]; nodes that were started are killed.
    pub async fn start(options: LocalOptions) -> Result<Self, LocalError> {
        let mut tries = 1;
        loop {
            match Self::start_once(options.clone()).await {
                Err(LocalError::Died { status, .. }) if lost_port(status) && tries < STARTS_MAX => {
                    tries += 1;
                }
                result => return result,
            }
        }
    }

    async fn start_once(options: LocalOptions) -> Result<Self, LocalError> {
        let mut cluster = Self::prepare(options)?;
        let started = cluster.start_nodes().await;
        if let (Err(LocalError::Died { status, .. }), true) = (&started, cluster.is_new)
            && lost_port(*status)
        {
            // Nothing was stored: the next attempt chooses other ports.
            cluster.processes.clear();
            remove_all(&cluster.folder, cluster.record.members.len() as u32);
        }
        started.map(|()| cluster)
    }

    /// Writes the nodes' configurations without starting them, so that the caller can prepare data folders first. See
    /// [`LocalCluster::config`] and [`LocalCluster::start_nodes`].
    pub fn prepare(options: LocalOptions) -> Result<Self, LocalError> {
        let binary = find_binary(options.binary.as_deref())?;
        let (folder, temporary) = match &options.data {
            Some(folder) => {
                crate::private::create(folder).map_err(LocalError::io(folder.display().to_string()))?;
                // The nodes' configurations need absolute paths.
                let folder = folder.canonicalize().map_err(LocalError::io(folder.display().to_string()))?;
                (folder, None)
            }
            None => {
                let temporary = tempfile::Builder::new()
                    .prefix("moso-")
                    .tempdir()
                    .map_err(LocalError::io("cannot create a temporary directory"))?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        let known = Record::read(&folder)?;
        let is_new = known.is_none();
        let mut ports = Ports::default();
        let record = match known {
            Some(record) => {
                record.check_data(&folder)?;
                matching(record, &options, &folder)?
            }
            None => new_record(&options, &mut ports)?,
        };
        if !is_new || options.port.is_some() {
            ports = Ports::default();
            record.addresses().try_for_each(|address| check_free(address))?;
            record.addresses().for_each(|address| ports.reserve(address));
        }
        let credentials = match record.secure {
            true => {
                let nodes = record.members.iter().map(|member| member.node);
                Some(Credentials::make(&folder, &record.cluster, nodes)?)
            }
            false => None,
        };
        record.write(&folder, &*options.hooks, credentials.as_ref())?;
        crate::private::close_cluster(&folder).map_err(LocalError::io(folder.display().to_string()))?;
        let cluster = LocalCluster {
            processes: record.members.iter().map(|_| None).collect(),
            record,
            ports,
            options,
            credentials,
            binary,
            folder,
            is_new,
            _temporary: temporary,
        };
        Ok(cluster)
    }

    /// Starts all nodes and waits until every one is ready.
    pub async fn start_nodes(&mut self) -> Result<(), LocalError> {
        for node in 1..=self.nodes() {
            self.spawn(node)?;
        }
        self.admit().await?;
        self.wait_ready().await
    }

    fn spawn(&mut self, node: u32) -> Result<(), LocalError> {
        let index = self.index(node)?;
        let config = config_path(&self.folder, node);
        let log = log_path(&self.folder, node);
        let env = [self.options.env.clone(), self.options.hooks.env(node)].concat();
        let process = Process::spawn(&self.binary, node, &config, log, &env, &self.options.hooks.runner(node))?;
        self.processes[index] = Some(process);
        Ok(())
    }

    /// Waits until every running node is ready.
    pub async fn wait_ready(&mut self) -> Result<(), LocalError> {
        self.wait_for(Wanted::All).await.map(drop)
    }

    /// Returns the API addresses of the nodes that are ready.
    async fn wait_for(&mut self, wanted: Wanted) -> Result<Vec<String>, LocalError> {
        let mut ready = vec![false; self.processes.len()];
        let started = Instant::now();
        let timeout = self.options.ready_timeout;
        loop {
            for process in self.processes.iter_mut().flatten() {
                process.check()?;
                let index = process.node as usize - 1;
                if !ready[index] {
                    ready[index] = is_ready(&self.record.members[index].http, self.credentials.as_ref()).await;
                }
            }
            let mut missing = self.processes.iter().flatten();
            let is_enough = wanted == Wanted::Any && ready.contains(&true);
            let Some(process) = missing.find(|p| !is_enough && !ready[p.node as usize - 1]) else {
                return Ok(self
                    .addrs()
                    .into_iter()
                    .zip(ready)
                    .filter_map(|(api, ready)| ready.then_some(api))
                    .collect());
            };
            if started.elapsed() > timeout {
                return Err(LocalError::NotReady {
                    node: process.node,
                    seconds: timeout.as_secs(),
                    log: process.log.clone(),
                    tail: process.tail(),
                });
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// The object that admits a node once it is put into the cluster.
    pub fn object(&self, node: u32) -> Result<Node, LocalError> {
        let member = &self.record.members[self.index(node)?];
        let (api, peer, http) = (member.api.clone(), member.peer.clone(), member.http.clone());
        Ok(Node { api, peer, http, zone: member.zone.clone(), drain: false })
    }

    /// Whether the cluster was created now, instead of being started again from its directory.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Number of shards with which the cluster was created.
    pub fn shards(&self) -> u16 {
        self.record.shards
    }

    /// Number of nodes; they are numbered from 1.
    pub fn nodes(&self) -> u32 {
        self.record.members.len() as u32
    }

    /// The cluster as a node sees it (HTTP `/v1/cluster`); `None` if it does not answer within 2 s.
    pub async fn view(&self, node: u32) -> Option<Cluster> {
        view(&self.record.members[self.index(node).ok()?].http, self.credentials.as_ref()).await
    }

    /// A node's `/metrics`; `None` if it does not answer within 2 s.
    pub async fn metrics(&self, node: u32) -> Option<Vec<u8>> {
        page(&self.record.members[self.index(node).ok()?].http, self.credentials.as_ref(), "/metrics").await
    }

    /// Chooses the program of the nodes that are started from now on. See [`LocalOptions::binary`].
    pub fn set_binary(&mut self, binary: Option<&Path>) -> Result<(), LocalError> {
        self.binary = find_binary(binary)?;
        Ok(())
    }

    /// Whether a node answers that it is ready, within 2 s.
    pub async fn is_ready(&self, node: u32) -> bool {
        match self.index(node) {
            Ok(index) => is_ready(&self.record.members[index].http, self.credentials.as_ref()).await,
            Err(_) => false,
        }
    }

    /// API addresses (gRPC) of all nodes, by number.
    pub fn addrs(&self) -> Vec<String> {
        self.record.members.iter().map(|m| m.api.clone()).collect()
    }

    /// HTTP addresses of all nodes, by number.
    pub fn http_addrs(&self) -> Vec<String> {
        self.record.members.iter().map(|m| m.http.clone()).collect()
    }

    /// What clients need to connect, if the cluster is secure.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Adds the operator's credentials to a client's options.
    pub fn client_options(&self, options: ClientOptions) -> ClientOptions {
        match &self.credentials {
            Some(credentials) => credentials.options(options),
            None => options,
        }
    }

    /// Addresses for PanDA's programs (HTTP) of all nodes, by number; empty strings if the cluster has none.
    pub fn panda_addrs(&self) -> Vec<String> {
        self.record.members.iter().map(|m| m.panda.clone()).collect()
    }

    /// Folder of data and logs.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn config(&self, node: u32) -> PathBuf {
        config_path(&self.folder, node)
    }

    pub fn log(&self, node: u32) -> PathBuf {
        log_path(&self.folder, node)
    }

    /// Process id of a node, unless it was stopped or killed through this value.
    pub fn pid(&self, node: u32) -> Option<u32> {
        let index = self.index(node).ok()?;
        self.processes[index].as_ref().map(Process::pid)
    }

    /// Fails if a node has ended unexpectedly.
    pub fn check(&mut self) -> Result<(), LocalError> {
        self.processes.iter_mut().flatten().try_for_each(Process::check)
    }

    /// How a node ended unexpectedly, if it has. From then on it counts as stopped.
    pub fn take_ended(&mut self, node: u32) -> Result<Option<ExitStatus>, LocalError> {
        let index = self.index(node)?;
        let Some(process) = &mut self.processes[index] else { return Ok(None) };
        let status = process.status()?;
        if status.is_some() {
            self.processes[index] = None;
        }
        Ok(status)
    }

    /// The last lines of a node's log.
    pub fn log_tail(&self, node: u32) -> String {
        tail(&self.log(node))
    }

    pub fn data(&self, node: u32) -> PathBuf {
        super::config::node_folder(&self.folder, node)
    }

    /// Kills a node with SIGKILL and reaps it.
    pub fn kill(&mut self, node: u32) -> Result<(), LocalError> {
        self.take(node)?.kill()
    }

    /// Stops a node with SIGTERM, and kills it if it has not ended after 30 s. Returns whether it exited cleanly.
    pub async fn stop_node(&mut self, node: u32) -> Result<bool, LocalError> {
        self.take(node)?.stop(STOP_GRACE).await
    }

    /// Starts a node on its existing data, killing it first if it is running, and waits until it is ready.
    pub async fn restart(&mut self, node: u32) -> Result<(), LocalError> {
        self.start_node(node)?;
        self.wait_ready().await
    }

    /// Like [`restart`](Self::restart), without the wait.
    pub fn start_node(&mut self, node: u32) -> Result<(), LocalError> {
        let index = self.index(node)?;
        self.processes[index] = None;
        self.spawn(node)
    }

    /// Has all running nodes read their files again.
    pub fn reload(&mut self) -> Result<(), LocalError> {
        self.processes.iter_mut().flatten().try_for_each(|process| process.signal(Signal::SIGHUP))
    }

    /// Pauses a node with SIGSTOP, as if its machine had stalled.
    pub fn pause(&mut self, node: u32) -> Result<(), LocalError> {
        self.running(node)?.signal(Signal::SIGSTOP)
    }

    /// Resumes a paused node.
    pub fn resume(&mut self, node: u32) -> Result<(), LocalError> {
        self.running(node)?.signal(Signal::SIGCONT)
    }

    /// Stops all nodes with SIGTERM, each killed after 30 s, and reaps them.
    pub async fn stop(&mut self) -> Result<(), LocalError> {
        let processes = self.processes.iter_mut().filter_map(Option::take);
        let stops = processes.map(|mut process| async move { process.stop(STOP_GRACE).await });
        futures::future::try_join_all(stops).await.map(drop)
    }

    fn index(&self, node: u32) -> Result<usize, LocalError> {
        match (node as usize).checked_sub(1) {
            Some(index) if index < self.record.members.len() => Ok(index),
            _ => Err(LocalError::NoNode(node)),
        }
    }

    fn running(&mut self, node: u32) -> Result<&mut Process, LocalError> {
        let index = self.index(node)?;
        self.processes[index].as_mut().ok_or(LocalError::NoNode(node))
    }

    fn take(&mut self, node: u32) -> Result<Process, LocalError> {
        let index = self.index(node)?;
        self.processes[index].take().ok_or(LocalError::NoNode(node))
    }
}

fn new_record(options: &LocalOptions, ports: &mut Ports) -> Result<Record, LocalError> {
    let replicas = options.replicas.unwrap_or(if options.nodes < 3 { 1 } else { 3 });
    if options.nodes == 0 || options.nodes > 99 {
        return Err(LocalError::Options("a local cluster must have 1 to 99 nodes".into()));
    }
    if replicas == 0 || replicas > options.nodes {
        return Err(LocalError::Options(format!(
            "{replicas} replicas per shard require at least that many nodes, but the cluster has {}",
            options.nodes
        )));
    }
    if !(1..=moso_proto::id::SHARD_MAX).contains(&options.shards) {
        return Err(LocalError::Options(format!("a cluster must have 1 to {} shards", moso_proto::id::SHARD_MAX)));
    }
    let mut record = Record::new(&options.cluster, options.nodes, options.shards, replicas, options.secure, ports)?;
    record.members.iter_mut().for_each(|member| member.zone = options.hooks.zone(member.node));
    match options.port {
        Some(first) => record.at_ports(first),
        None => Ok(record),
    }
}

/// The record, if the options ask for the cluster it describes.
fn matching(record: Record, options: &LocalOptions, folder: &Path) -> Result<Record, LocalError> {
    let nodes = record.members.len() as u32;
    if (nodes, record.shards) != (options.nodes, options.shards) {
        return Err(LocalError::Options(format!(
            "{} holds a cluster with {nodes} nodes and {} initial shards, but {} nodes and {} shards were \
             requested: use the same numbers, or choose another directory",
            folder.display(),
            record.shards,
            options.nodes,
            options.shards
        )));
    }
    if record.secure != options.secure {
        let (with, how) = if record.secure { ("with", "without") } else { ("without", "with") };
        return Err(LocalError::Options(format!(
            "{} contains a cluster created {with} certificates: choose another directory, or start it {how} --insecure",
            folder.display()
        )));
    }
    if let Some(first) = options.port
        && record.clone().at_ports(first)? != record
    {
        return Err(LocalError::Options(format!(
            "{} contains a cluster whose first node listens on {}: choose another directory, or leave out --port",
            folder.display(),
            record.members[0].api
        )));
    }
    Ok(record)
}

/// Finds the node program: named by the caller or the environment, or next to this program. Cargo puts examples and
/// test programs further down.
fn find_binary(named: Option<&Path>) -> Result<PathBuf, LocalError> {
    let named = named.map(Path::to_owned);
    let path = match named.or_else(|| std::env::var_os(BINARY_ENV).map(PathBuf::from)) {
        Some(path) => path,
        None => {
            let program =
                std::env::current_exe().map_err(LocalError::io("cannot find the path of the current executable"))?;
            let names: Vec<_> = program.iter().map(|name| name.to_str().unwrap_or_default()).collect();
            let depth = match names[..] {
                [.., "build", _package, _hash, "out", _] => 5,
                [.., "examples", _] => 2,
                _ => 1,
            };
            program.ancestors().nth(depth).unwrap_or(Path::new(".")).join("moso-node")
        }
    };
    match path.is_file() {
        true => Ok(path),
        false => Err(LocalError::NoBinary(path)),
    }
}

/// Refuses an address at which another program listens: its answers would pass for those of our node.
fn check_free(address: &str) -> Result<(), LocalError> {
    match std::net::TcpListener::bind(address) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => Err(LocalError::Options(format!(
            "another program is listening on {address} (see `ss -ltnp`): stop it, or use different ports and a \
             new directory"
        ))),
        _ => Ok(()),
    }
}

fn lost_port(status: std::process::ExitStatus) -> bool {
    status.code() == Some(moso_proto::health::EXIT_PORT_TAKEN.into())
}

/// Removes what a failed start left behind, and nothing else: the user may keep other files in the folder.
fn remove_all(folder: &Path, nodes: u32) {
    let _ = std::fs::remove_file(folder.join("cluster.toml"));
    for node in 1..=nodes {
        let _ = std::fs::remove_dir_all(super::config::node_folder(folder, node));
        let _ = std::fs::remove_file(log_path(folder, node));
    }
}

#[cfg(test)]
mod tests;
