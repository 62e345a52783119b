//! The nodes on their small disks, and what an operator does with them.

use crate::chaos::disk::SmallDisk;
use crate::cluster::access::{operator_command, timed};
use crate::cluster::shard_table;
use anyhow::{Context, Error, Result, ensure};
use moso_client::v1::{JobResult, Outcome};
use moso_client::{Client, ClientOptions};
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::object::kind;
use moso_proto::shards::node_of;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const FAILOVER_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(500);

pub struct Nodes {
    // Declared first, so that the disks are unmounted before their directory is deleted.
    pub disks: Vec<SmallDisk>,
    pub cluster: LocalCluster,
    pub bound: Duration,
}

impl Nodes {
    pub async fn start(options: LocalOptions, sizes_mib: &[u64], bound: Duration) -> Result<Nodes> {
        let cluster =
            LocalCluster::prepare(LocalOptions { nodes: sizes_mib.len() as u32, ready_timeout: bound, ..options })?;
        ensure!(cluster.is_new(), "--small-disks needs an empty --data directory");
        let mut nodes = Nodes { disks: Vec::new(), cluster, bound };
        (1..).zip(sizes_mib).try_for_each(|(node, mib)| nodes.mount(node, *mib))?;
        nodes.cluster.start_nodes().await?;
        Ok(nodes)
    }

    fn mount(&mut self, node: u32, mib: u64) -> Result<()> {
        let disk = SmallDisk::mount(node, self.cluster.data(node), mib).map_err(Error::msg);
        self.disks.push(disk.context("cannot mount a tmpfs: run this as root, or under `unshare -rm`")?);
        Ok(())
    }

    pub fn used_mib(&self) -> Vec<u64> {
        self.disks.iter().flat_map(SmallDisk::usage_mib).map(|(used, _)| used).collect()
    }

    /// The fill level of the fullest disk.
    pub fn percent(&self) -> u64 {
        self.disks.iter().flat_map(SmallDisk::usage_mib).map(|(used, size)| 100 * used / size).max().unwrap_or(0)
    }

    pub async fn operator(&self) -> Result<Client> {
        Ok(Client::connect_with(self.cluster.addrs(), self.cluster.client_options(ClientOptions::default())).await?)
    }

    pub async fn moso(&self, line: &str) -> Result<()> {
        timed(operator_command(&self.cluster)?.args(line.split(' ')))
            .await
            .map(drop)
            .with_context(|| format!("`moso {line}`"))
    }

    /// Repeats `check` until it succeeds. Fails at once if a node exits.
    pub async fn until(&mut self, check: impl AsyncFn(&Nodes) -> Result<()>) -> Result<()> {
        let began = Instant::now();
        loop {
            self.cluster.check()?;
            match check(self).await {
                Err(_) if began.elapsed() < self.bound => sleep(POLL).await,
                result => return result.with_context(|| format!("gave up after {:?}", self.bound)),
            }
        }
    }

    pub async fn await_whole(&mut self) -> Result<()> {
        let check = async |nodes: &Nodes| {
            let lines: Vec<_> = nodes.disks.iter().map(|disk| format!("doctor --safe-to-stop {}", disk.node)).collect();
            futures::future::try_join_all(lines.iter().map(|line| nodes.moso(line))).await.map(drop)
        };
        self.until(check).await
    }

    /// Stops a node as soon as the doctor allows it, and checks that every shard still commits.
    pub async fn stop(&mut self, node: u32, crashes: bool) -> Result<()> {
        self.until(async |nodes| nodes.moso(&format!("doctor --safe-to-stop {node}")).await).await?;
        if crashes {
            self.cluster.kill(node)?;
        } else {
            ensure!(self.cluster.stop_node(node).await?, "node {node} did not exit cleanly");
        }
        // A read would only prove that the followers answer. A result takes an entry, even if its job does not exist.
        let operator = self.operator().await?;
        let shards = operator.cluster().await?.shards.into_iter().filter(|view| view.shard > 0);
        let result =
            |job_id| JobResult { job_id, attempt: 1, outcome: Outcome::Finished.into(), ..JobResult::default() };
        let results = shards.map(|view| result(moso_proto::ShardId(view.shard).id(1 << 39))).collect();
        let mut session = operator.session(moso_client::SessionOptions { worker: "probe".into(), node: None }).await?;
        let answered = tokio::time::timeout(FAILOVER_MAX, session.report(results)).await;
        answered.with_context(|| format!("a shard is unavailable, although node {node} was safe to stop"))??;
        Ok(())
    }

    /// Marks a node's replica of the largest shard as damaged, and waits for its replacement.
    pub async fn repair(&mut self, node: u32) -> Result<()> {
        let operator = self.operator().await?;
        let own = operator.cluster().await?.shards.into_iter().filter(|view| view.replicas.contains(&node));
        let shard = own.max_by_key(|view| view.live).context("the node has no replicas")?.shard;
        let replica = async || {
            anyhow::Ok(shard_table(&operator).await?.0.wanted(shard).into_iter().find(|peer| node_of(*peer) == node))
        };
        self.stop(node, false).await?;
        let old = replica().await?;
        for state in std::fs::read_dir(self.cluster.data(node).join("shards"))?.flatten() {
            if state.file_name().to_string_lossy().starts_with(&format!("{shard}-")) {
                std::fs::write(state.path().join("DAMAGE"), "")?;
            }
        }
        self.cluster.start_node(node)?;
        self.until(async |_| {
            ensure!(replica().await? != old, "the repair of shard {shard} has not begun");
            Ok(())
        })
        .await?;
        self.await_whole().await?;
        // As the manual says. The node itself deletes these files only if it needs their space for the repair.
        for state in std::fs::read_dir(self.cluster.data(node).join("shards"))?.flatten() {
            if state.file_name().to_string_lossy().starts_with("damaged-") {
                std::fs::remove_dir_all(state.path())?;
            }
        }
        Ok(())
    }

    /// Replaces a node that has lost its disk with one whose disk has the same size.
    pub async fn replace(&mut self, old: u32) -> Result<()> {
        self.stop(old, true).await?;
        let disk = self.disks.extract_if(.., |disk| disk.node == old).next();
        let (_, mib) = disk.context("the node has no disk")?.usage_mib()?;
        self.mount(self.cluster.nodes() + 1, mib)?;
        let new = self.cluster.add_node()?;
        self.operator().await?.put_object(kind::NODE, &new.to_string(), &self.cluster.object(new)?, None).await?;
        self.moso(&format!("cluster remove-node {old} --timeout {}s", 3 * self.bound.as_secs())).await
    }

    pub async fn back_up(&self) -> Result<()> {
        let directory = tempfile::tempdir()?;
        for verb in ["create", "verify"] {
            timed(operator_command(&self.cluster)?.args(["backup", verb]).arg(directory.path())).await?;
        }
        Ok(())
    }
}
