//! Reads what the nodes and this process have used.

use super::record::Tally;
use crate::harness::cluster::metrics::Metrics;
use crate::harness::cluster::{Target, bytes_in};
use crate::harness::http::Connector;
use anyhow::Result;
use futures::future::try_join_all;
use moso_client::Client;
use nix::time::ClockId;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::RwLock;
use tokio::task::spawn_blocking;

/// Counters, each summed over all nodes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Used {
    pub nodes_cpu_s: f64,
    pub clients_cpu_s: f64,
    /// An entry counts once, however many replicas it has.
    pub raft_entries: f64,
    pub peer_messages: f64,
    pub state_writes: f64,
    pub written_bytes: f64,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Reading {
    /// Time since the load began.
    pub seconds: f64,
    /// The same on the nodes' clocks.
    pub days: f64,
    /// Whether there was an incident at any time since the previous reading.
    pub has_incident: bool,
    pub ended: u64,
    pub waiting: u64,
    pub running: u64,
    /// The duration of the operator's latest round.
    pub operator_ms: f64,
    pub history_lag_s: f64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    #[serde(flatten)]
    pub used: Used,
}

/// The sizes of the cluster's files, in bytes.
#[derive(Clone, Copy)]
pub struct Files {
    /// The Raft logs, which do not grow with the number of ended jobs.
    pub logs: u64,
    pub state: u64,
    pub history: u64,
}

/// The last counters of a process that was killed.
pub struct Killed {
    pub metrics: Metrics,
    pub cpu: Duration,
    /// The jobs that finished and failed around that time, which no node may have counted.
    pub missed: [u64; 2],
}

pub struct Probe {
    connector: Connector,
    addresses: Vec<String>,
    directories: Vec<PathBuf>,
    pub history: PathBuf,
    /// The applied index of each shard, which no node reports while the shard has no leader.
    applied: Mutex<BTreeMap<String, f64>>,
    /// Locked while a node is down, so that every reading counts each process once.
    pub killed: RwLock<Vec<Killed>>,
}

impl Probe {
    pub async fn new(target: &Target, operator: &Client) -> Result<Probe> {
        let cluster = target.local().await?;
        Ok(Probe {
            connector: Connector::new(operator.options())?,
            addresses: cluster.http_addrs(),
            directories: (1..=cluster.nodes()).map(|node| cluster.data(node)).collect(),
            history: operator.cluster().await?.history.into(),
            applied: Mutex::default(),
            killed: RwLock::default(),
        })
    }

    /// Waits while a node is down.
    pub async fn scrape(&self) -> Result<Vec<Metrics>> {
        let _all_are_up = self.killed.read().await;
        self.scrape_now().await
    }

    pub async fn scrape_now(&self) -> Result<Vec<Metrics>> {
        try_join_all(self.addresses.iter().map(|address| Metrics::read_with(&self.connector, address))).await
    }

    /// For finished and for failed jobs: how many the metrics count, and how many they may have missed.
    pub async fn ended_jobs(&self) -> Result<[(u64, u64); 2]> {
        let (killed, nodes) = (self.killed.read().await, self.scrape_now().await?);
        Ok([(0, "finished"), (1, "failed")].map(|(at, state)| {
            let processes = nodes.iter().chain(killed.iter().map(|killed| &killed.metrics));
            let found: f64 = processes.map(|of| of.sum("moso_jobs_ended_total", &format!("state={state:?}"))).sum();
            (found as u64, killed.iter().map(|killed| killed.missed[at]).sum())
        }))
    }

    /// Leaves the times and incidents to the caller.
    pub async fn read(&self, target: &Target, tally: Tally) -> Result<Reading> {
        let killed = self.killed.read().await;
        let nodes_cpu_s =
            (target.cpu_time().await? + killed.iter().map(|killed| killed.cpu).sum::<Duration>()).as_secs_f64();
        let clients_cpu_s = Duration::from(ClockId::CLOCK_PROCESS_CPUTIME_ID.now()?).as_secs_f64();
        let nodes = self.scrape_now().await?;
        let directories = self.directories.clone();
        let disk_bytes = spawn_blocking(move || directories.iter().map(|directory| bytes_in(directory)).sum()).await?;
        let sum = |name| nodes.iter().map(|node| node.get(name)).sum::<f64>();
        let total = |name| sum(name) + killed.iter().map(|killed| killed.metrics.get(name)).sum::<f64>();
        let mut applied = self.applied.lock();
        for (shard, index) in nodes.iter().flat_map(|node| node.labelled("moso_shard_applied_index")) {
            applied.entry(shard).and_modify(|known| *known = index.max(*known)).or_insert(index);
        }
        Ok(Reading {
            ended: tally.ended,
            waiting: tally.live - tally.running,
            running: tally.running,
            history_lag_s: history_lag_s(&nodes),
            memory_bytes: sum("moso_rss_bytes") as u64,
            disk_bytes,
            used: Used {
                nodes_cpu_s,
                clients_cpu_s,
                raft_entries: applied.values().sum(),
                peer_messages: total("moso_peer_frames_received_total"),
                state_writes: total(r#"moso_stage_seconds_count{stage="state"}"#),
                written_bytes: total("moso_written_bytes_total"),
            },
            ..Reading::default()
        })
    }

    pub fn files(&self) -> Files {
        let size = |part| self.directories.iter().map(|directory| bytes_in(&directory.join(part))).sum::<u64>();
        let logs = size("log");
        Files { logs, state: size("").saturating_sub(logs), history: bytes_in(&self.history) }
    }
}

pub fn history_lag_s(nodes: &[Metrics]) -> f64 {
    nodes.iter().map(|node| node.get("moso_history_lag_seconds")).fold(0.0, f64::max)
}
