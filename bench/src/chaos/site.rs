//! The cluster under faults, with the links between its nodes, their clocks and a small disk.

use super::disk::SmallDisk;
use super::history::{History, What};
use super::power::Power;
use super::tools::Tools;
use crate::args::{Chaos, FaultKind};
use crate::cluster::clock::Clocks;
use crate::cluster::links::Links;
use anyhow::{Context, Result, anyhow};
use moso_local::{Hooks, LocalCluster, LocalOptions};
use rand::RngExt;
use rand::rngs::StdRng;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const POLL: Duration = Duration::from_millis(100);
/// Size of the small disk, MiB: enough for a node's log, and for the jobs that end within a minute.
const DISK_MIB: u64 = 832;
const DISK_MIB_PER_MINUTE: u64 = 16;

/// The cluster under faults. Dropping it ends the nodes first, then the proxies, then the mounts.
pub(super) struct Site {
    pub cluster: LocalCluster,
    hooks: Arc<FaultHooks>,
    pub disk: Option<SmallDisk>,
    pub removed: Vec<u32>,
    pub checks_repairs: bool,
    history: Arc<History>,
    /// Maximum duration of a fault, and of the recovery from one.
    hold_max: Duration,
    pub recovery_max: Duration,
    failover_max: Duration,
    /// For each loss of a zone, the time until all shards served again, ms.
    pub failovers_ms: Vec<u64>,
    problems: Vec<String>,
    fault: u32,
    title: String,
    _folder: TempDir,
}

#[derive(Debug)]
struct FaultHooks {
    links: Links,
    clocks: Option<Clocks>,
    zones: Option<u32>,
    power: Option<Power>,
    folder: PathBuf,
    /// The node on the small disk. Its files cannot be linked into a record, so it never loses unsynced writes.
    mounted: Option<u32>,
}

/// Neighbouring numbers share a zone, which is the harder case: a new cluster puts a shard on neighbours.
fn zone_of(node: u32, nodes: u32, zones: Option<u32>) -> u32 {
    zones.map_or(node, |zones| (node - 1) * zones / nodes + 1)
}

impl Hooks for FaultHooks {
    fn peer_address(&self, from: u32, to: u32, real: &str) -> String {
        // A node that replaces the last one takes over its proxies.
        self.links.route(from.min(self.links.nodes), to, real)
    }

    fn zone(&self, node: u32) -> String {
        format!("zone-{}", zone_of(node, self.links.nodes, self.zones))
    }

    fn env(&self, node: u32) -> Vec<(String, String)> {
        let power = self.power.iter().filter(|_| self.mounted != Some(node));
        let mut env: Vec<_> = power.flat_map(|power| power.env(&self.folder.join(format!("node-{node}")))).collect();
        if let Some(clocks) = &self.clocks {
            // This fails only if the directory is gone, and then the node does too.
            let _ = (node > self.links.nodes).then(|| clocks.set(node, 0));
            env.extend(clocks.env(node));
        }
        let libraries: Vec<_> = env.extract_if(.., |(name, _)| name == "LD_PRELOAD").map(|(_, path)| path).collect();
        env.extend((!libraries.is_empty()).then(|| ("LD_PRELOAD".to_owned(), libraries.join(":"))));
        env
    }
}

impl Site {
    /// Starts the cluster with whatever these kinds of faults need.
    pub async fn open(
        mut options: LocalOptions,
        args: &Chaos,
        kinds: &[FaultKind],
        tools: &Tools,
        history: Arc<History>,
        rng: &mut StdRng,
    ) -> Result<Site> {
        let temporary =
            tempfile::Builder::new().prefix("moso-chaos-").tempdir().context("cannot create a temporary directory")?;
        let folder = options.data.as_deref().unwrap_or(temporary.path());
        std::fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
        let folder = folder.canonicalize().with_context(|| folder.display().to_string())?;
        let mut disk = None;
        if kinds.contains(&FaultKind::DiskFull) {
            let replaces = kinds.contains(&FaultKind::EmptyDisk) || kinds.contains(&FaultKind::RemoveNode);
            let node = rng.random_range(1..=options.nodes - u32::from(replaces));
            // On a busy machine, a fault and the recovery from it may take half a minute.
            let minutes = (args.minutes.ceil() as u64).max(u64::from(args.faults.unwrap_or(0)) / 2);
            let mib = DISK_MIB + DISK_MIB_PER_MINUTE * minutes;
            let mounted = SmallDisk::mount(node, folder.join(format!("node-{node}")), mib);
            disk = Some(mounted.map_err(|why| anyhow!(why))?);
        }
        let clocks = match &tools.faketime {
            Ok(library) if kinds.contains(&FaultKind::ClockJump) => {
                Some(Clocks::new(library.clone(), &folder, options.nodes)?)
            }
            _ => None,
        };
        let (nodes, zones) = (options.nodes, args.zones);
        let is_far = |from, to| zone_of(from, nodes, zones) != zone_of(to, nodes, zones);
        let links = Links::open(nodes, |from, to| args.zone_delay / 2 * u32::from(is_far(from, to))).await?;
        let loses_power = kinds.contains(&FaultKind::PowerLoss) || kinds.contains(&FaultKind::PowerLossAll);
        anyhow::ensure!(
            loses_power || args.ignore_syncs.is_none(),
            "--ignore-syncs requires a power loss fault in --kinds"
        );
        let power = loses_power.then(|| Power::new(temporary.path(), args.ignore_syncs.clone())).transpose()?;
        let mounted = disk.as_ref().map(|disk| disk.node);
        let hooks = Arc::new(FaultHooks { links, clocks, zones, power, folder: folder.clone(), mounted });
        (options.data, options.ready_timeout) = (Some(folder), args.bound);
        options.hooks = hooks.clone();
        Ok(Site {
            cluster: LocalCluster::start(options).await.context("cannot start the local cluster")?,
            hooks,
            disk,
            removed: Vec::new(),
            checks_repairs: args.repairs,
            history,
            hold_max: args.hold_max,
            recovery_max: args.bound,
            failover_max: args.failover_max,
            failovers_ms: Vec::new(),
            problems: Vec::new(),
            fault: 0,
            title: "before the first fault".to_owned(),
            _folder: temporary,
        })
    }

    pub fn members(&self) -> Vec<u32> {
        (1..=self.cluster.nodes()).filter(|node| !self.removed.contains(node)).collect()
    }

    pub fn links(&self) -> &Links {
        &self.hooks.links
    }

    pub fn zone_of(&self, node: u32) -> u32 {
        zone_of(node, self.hooks.links.nodes, self.hooks.zones)
    }

    /// Notes how long after the loss of a zone all shards served again.
    pub fn served_again(&mut self, time: Duration) {
        println!("           all shards are available again after {:.1} s", time.as_secs_f64());
        self.failovers_ms.push(time.as_millis() as u64);
        if time > self.failover_max {
            self.problem(format!(
                "failover took longer than --failover-max ({:?}) during {}",
                self.failover_max, self.title
            ));
        }
    }

    pub fn clocks(&self) -> Result<&Clocks> {
        self.hooks.clocks.as_ref().context("cannot set the nodes' clocks: libfaketime is not loaded")
    }

    pub fn draw_node(&self, rng: &mut StdRng) -> u32 {
        let members = self.members();
        members[rng.random_range(0..members.len() as u32) as usize]
    }

    pub fn draw_pair(&self, rng: &mut StdRng) -> (u32, u32) {
        let mut others = self.members();
        others.retain(|node| *node <= self.links().nodes);
        let a = others.remove(rng.random_range(0..others.len() as u32) as usize);
        (a, others[rng.random_range(0..others.len())])
    }

    /// The duration of a fault. Its logarithm is uniform, so that short times are as likely as long ones.
    pub fn draw_hold(&self, rng: &mut StdRng, (least_s, most_s): (f64, f64)) -> Duration {
        let most = most_s.min(self.hold_max.as_secs_f64()).max(least_s);
        let exponent = rng.random_range(0.0..=1.0);
        Duration::from_secs_f64(least_s * (most / least_s).powf(exponent))
    }

    /// Draws the node that leads most shards with this probability, and otherwise any node.
    pub async fn draw_leader(&self, rng: &mut StdRng, probability: f64) -> u32 {
        // Drawn even if it is not used, so that the seed's later draws do not shift.
        let any = self.draw_node(rng);
        let leader = if rng.random_bool(probability) { self.busiest_leader().await } else { None };
        leader.unwrap_or(any)
    }

    /// The node that leads most shards, as seen by the first node that knows; `None` if no shard has a known leader.
    async fn busiest_leader(&self) -> Option<u32> {
        for node in self.members() {
            let Some(view) = self.cluster.view(node).await else { continue };
            let leads = |node: u32| view.shards.iter().filter(|shard| shard.leader == node).count();
            let busiest = self.members().into_iter().max_by_key(|&node| leads(node));
            if let Some(busiest) = busiest.filter(|&node| leads(node) > 0) {
                return Some(busiest);
            }
        }
        None
    }

    /// Announces and records a fault before it is made.
    pub fn begin(&mut self, kind: FaultKind, detail: String) {
        self.fault += 1;
        self.title = format!("{kind}: {detail}");
        println!("{:7.1} s  {}", self.history.now_ns() as f64 / 1e9, self.title);
        self.history.add(What::FaultBegin { fault: self.fault, kind: kind.name(), detail });
    }

    pub fn begin_for(&mut self, kind: FaultKind, what: String, time: Duration) {
        self.begin(kind, format!("{what} for {:.1} s", time.as_secs_f64()));
    }

    /// Ends the fault: starts nodes that are down and mends all links.
    pub fn heal(&mut self) -> Result<()> {
        self.links().mend();
        for node in self.members() {
            self.note_exit(node)?;
            if self.cluster.pid(node).is_none() {
                self.cluster.start_node(node)?;
            }
        }
        self.history.add(What::FaultHealed { fault: self.fault });
        Ok(())
    }

    /// Waits until the cluster has recovered. Taking too long is a problem, but the run continues.
    pub async fn recover(&mut self) -> Result<()> {
        self.await_live().await?;
        self.history.add(What::FaultOver { fault: self.fault });
        self.await_doctor(&[]).await
    }

    /// Starts the nodes that are down, until all serve.
    pub async fn await_live(&mut self) -> Result<()> {
        let started = Instant::now();
        while let Err(why) = self.is_live().await {
            if started.elapsed() > self.recovery_max {
                let problem = format!(
                    "the cluster did not recover within {:?} after the end of {}: {why}",
                    self.recovery_max, self.title
                );
                self.problem(problem);
                break;
            }
            self.pass(POLL).await?;
            for node in self.members() {
                if self.cluster.pid(node).is_none() {
                    self.cluster.start_node(node)?;
                }
            }
        }
        Ok(())
    }

    /// Whether all nodes are ready and see each other and a leader for every shard, or else what is missing.
    pub async fn is_live(&self) -> Result<(), String> {
        for node in self.members() {
            if !self.cluster.is_ready(node).await {
                return Err(format!("node {node} is not ready"));
            }
            let view = self.cluster.view(node).await.ok_or_else(|| format!("node {node} is not responding"))?;
            if let Some(shard) = view.shards.iter().find(|shard| shard.leader == 0) {
                return Err(format!("node {node} does not know the leader of shard {}", shard.shard));
            }
            if let Some(down) = view.nodes.iter().find(|node| !node.up) {
                return Err(format!("node {node} cannot reach node {}", down.id));
            }
        }
        Ok(())
    }

    /// Lets time pass. A node that exits by itself meanwhile is a problem.
    pub async fn pass(&mut self, time: Duration) -> Result<()> {
        let end = tokio::time::Instant::now() + time;
        loop {
            let now = tokio::time::Instant::now();
            tokio::time::sleep_until(end.min(now + POLL)).await;
            for node in self.members() {
                self.note_exit(node)?;
            }
            if tokio::time::Instant::now() >= end {
                return Ok(());
            }
        }
    }

    fn note_exit(&mut self, node: u32) -> Result<()> {
        if let (Some(clocks), Some(pid)) = (&self.hooks.clocks, self.cluster.pid(node)) {
            clocks.saw(pid);
        }
        if let Some(status) = self.cluster.take_ended(node)? {
            let tail = self.cluster.log_tail(node);
            let title = self.title.clone();
            self.problem(format!(
                "node {node} exited unexpectedly ({status}) during {title}; the end of its log:\n{tail}"
            ));
        }
        Ok(())
    }

    pub fn problem(&mut self, problem: String) {
        // A node that cannot start fails ten times a second.
        if self.problems.last().is_some_and(|last| last.lines().next() == problem.lines().next()) {
            return;
        }
        println!("{:7.1} s  PROBLEM: {problem}", self.history.now_ns() as f64 / 1e9);
        self.problems.push(problem);
    }

    pub fn problems(&self) -> &[String] {
        &self.problems
    }
}
