//! The cluster that is attacked, and the resources that its first node uses.

use super::forged::Forged;
use anyhow::{Context, Result, ensure};
use moso_client::proto::object::{Queue, kind};
use moso_client::{Client, ClientOptions};
use moso_local::{Credentials, LocalCluster, LocalOptions};
use moso_store::StoreId;
use std::path::Path;
use std::time::Duration;

/// The queue of the bystander's jobs, with the shortest lease that there is.
pub const QUEUE: &str = "bystander";
/// Longest wait for an answer after an attack.
const ANSWER: Duration = Duration::from_secs(30);

/// The node that is attacked.
pub struct Target {
    pub api: String,
    pub peer: String,
    pub http: String,
    pub panda: String,
    pub cluster: String,
    pub node: u32,
    /// Another node of the cluster.
    pub other: u32,
    pub other_store: StoreId,
    /// A client with all rights.
    pub client: Client,
    /// If the cluster has certificates: its own and forged ones.
    secure: Option<(Credentials, Forged)>,
    /// The bystander's jobs and their attempts.
    pub jobs: Vec<(u64, u32)>,
}

impl Target {
    pub fn ports(&self) -> [String; 4] {
        [self.api.clone(), self.peer.clone(), self.http.clone(), self.panda.clone()]
    }

    fn secured(&self) -> &(Credentials, Forged) {
        self.secure.as_ref().expect("the attack runs on a cluster with certificates")
    }

    pub(super) fn ca(&self) -> &Path {
        &self.secured().0.ca
    }

    pub(super) fn forged(&self) -> &Forged {
        &self.secured().1
    }

    /// # Errors
    /// If the node does not answer.
    pub async fn answers(&self) -> Result<()> {
        let mut options = ClientOptions { retry_budget: ANSWER, discover: false, ..ClientOptions::default() };
        if let Some((credentials, _)) = &self.secure {
            options = credentials.options(options);
        }
        let client = Client::connect_with([self.api.clone()], options).await.context("the node does not answer")?;
        client.cluster().await.context("the node does not answer").map(drop)
    }
}

/// Resources of a process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Used {
    pub cpu_ms: u64,
    /// Resident memory.
    pub rss_kib: u64,
    /// Most resident memory so far.
    pub peak_kib: u64,
}

pub fn used(pid: u32) -> Used {
    // Linux shows times in hundredths of a second.
    const MS_PER_TICK: u64 = 10;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    // User and system time are fields 14 and 15. Two fields come before the bracket.
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kib = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
    };
    Used { cpu_ms: (ticks(11) + ticks(12)) * MS_PER_TICK, rss_kib: kib("VmRSS:"), peak_kib: kib("VmHWM:") }
}

/// A local cluster of three nodes.
pub struct Victim {
    pub cluster: LocalCluster,
}

impl Victim {
    /// # Errors
    /// If the cluster does not start.
    pub async fn start(secure: bool) -> Result<(Victim, Target)> {
        let options = LocalOptions { cluster: "target".into(), secure, ..LocalOptions::default() };
        let cluster = LocalCluster::start(options).await.context("local cluster")?;
        let options = ClientOptions { retry_budget: ANSWER * 3, author: "attack".into(), ..ClientOptions::default() };
        let client = Client::connect_with(cluster.addrs(), cluster.client_options(options)).await.context("cluster")?;
        let queue = Queue { lease_ttl_ms: 15_000, heartbeat_ms: 5_000, ..Queue::default() };
        client.put_object(kind::QUEUE, QUEUE, &queue, None).await.context("queue")?;
        let record = std::fs::read_to_string(cluster.folder().join("cluster.toml")).context("the cluster's record")?;
        let record: toml::Table = record.parse().context("the cluster's record")?;
        let member = record["members"].as_array().and_then(|all| all.first()).context("a cluster has members")?;
        let address = |key: &str| member[key].as_str().unwrap_or_default().to_owned();
        let target = Target {
            api: address("api"),
            peer: address("peer"),
            http: address("http"),
            panda: address("panda"),
            cluster: "target".into(),
            node: 1,
            other: 2,
            other_store: store_id(&cluster, 2)?,
            client,
            secure: cluster.credentials().map(forged).transpose()?,
            jobs: Vec::new(),
        };
        Ok((Victim { cluster }, target))
    }

    /// Resources of the first node.
    ///
    /// # Errors
    /// If a node has ended.
    pub fn used(&mut self) -> Result<Used> {
        self.cluster.check().context("a node ended")?;
        Ok(used(self.cluster.pid(1).context("node 1 has ended")?))
    }

    /// # Errors
    /// If a node's log has a panic.
    pub fn no_panic(&self) -> Result<()> {
        for node in 1..=self.cluster.nodes() {
            let log = std::fs::read_to_string(self.cluster.log(node)).context("a node's log")?;
            let line = log.lines().find(|line| line.contains("panicked at"));
            ensure!(line.is_none(), "node {node}: {}", line.unwrap_or_default());
        }
        Ok(())
    }
}

fn forged(credentials: &Credentials) -> Result<(Credentials, Forged)> {
    let authority = credentials.authority()?;
    Ok((credentials.clone(), Forged::new(&authority, &credentials.folder, 2, QUEUE)?))
}

fn store_id(cluster: &LocalCluster, node: u32) -> Result<StoreId> {
    let identity: serde_json::Value = serde_json::from_slice(&std::fs::read(cluster.data(node).join("IDENTITY"))?)?;
    let digits = identity["content"]["store"].as_str().context("a folder has the id of its store")?;
    Ok(StoreId(u128::from_str_radix(digits, 16)?))
}
