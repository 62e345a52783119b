//! What the servers and this process have used, and what that makes for each job.

use moso_proto::view::{Cluster, NodeView};
use serde::Serialize;
use std::collections::BTreeMap;

/// Counters, each summed over all nodes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Used {
    pub nodes_cpu_s: f64,
    pub clients_cpu_s: f64,
    /// An entry counts once, however many replicas it has.
    pub raft_entries: f64,
    pub peer_messages: f64,
    pub syncs: f64,
    pub state_writes: f64,
    pub written_bytes: f64,
    pub heartbeats: f64,
}

/// The state of a run at one time.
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
    /// Waiting and running jobs, without those that need not end in this run.
    pub due: u64,
    #[serde(flatten)]
    pub watched: Watched,
    /// The number of nodes that have reported. It is 0 for a server that is not moso.
    pub nodes: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    #[serde(flatten)]
    pub used: Used,
    #[serde(flatten)]
    pub machine: super::machine::Machine,
}

/// What the operator of a mixed workload has last seen.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Watched {
    /// The duration of the operator's round.
    pub operator_ms: f64,
    pub history_lag_s: f64,
}

/// A cost of a job: its key in reports and budgets, its label, and its counter.
pub type Cost = (&'static str, &'static str, fn(&Used) -> f64);

pub const CPU: [Cost; 2] = [
    ("nodes_cpu_us", "servers' CPU per job, µs", |used| used.nodes_cpu_s * 1e6),
    ("clients_cpu_us", "clients' CPU per job, µs", |used| used.clients_cpu_s * 1e6),
];

/// These hardly depend on the machine's speed.
pub const COUNTS: [Cost; 5] = [
    ("raft_entries", "Raft entries per job", |used| used.raft_entries),
    ("peer_messages", "peer messages per job", |used| used.peer_messages),
    ("syncs", "syncs per job", |used| used.syncs),
    ("state_writes", "state writes per job", |used| used.state_writes),
    ("written_bytes", "bytes written per job", |used| used.written_bytes),
];

/// Costs by their keys.
pub type Costs = BTreeMap<&'static str, f64>;

/// Divides what was used between two readings among the jobs.
pub fn costs([from, to]: &[Reading; 2], jobs: u64) -> Costs {
    let known = CPU.iter().chain(if to.nodes > 0 { &COUNTS[..] } else { &[] }).filter(|_| jobs > 0);
    known.map(|(key, _, of)| (*key, (of(&to.used) - of(&from.used)) / jobs as f64)).collect()
}

/// Adds up the nodes' own counters. A restarted node counts from zero, so its earlier counts are kept here.
#[derive(Debug, Default)]
pub struct Meter {
    nodes: BTreeMap<u32, NodeView>,
    /// The applied index of each shard, which may seem to fall while the shard has no leader.
    applied: BTreeMap<u16, u64>,
    used: Used,
}

impl Meter {
    /// Returns a reading with the figures of the nodes.
    pub fn observe(&mut self, cluster: &Cluster) -> Reading {
        for node in cluster.nodes.iter().filter(|node| node.up && node.cpu_us > 0) {
            let before = match self.nodes.get(&node.id) {
                Some(last) if last.cpu_us <= node.cpu_us && last.uptime_s <= node.uptime_s => last,
                // Nodes answer in turns, and this one has heard from the other less recently.
                Some(last) if 2 * node.uptime_s > last.uptime_s => continue,
                _ => &NodeView::default(),
            };
            let grown = |of: fn(&NodeView) -> u64| of(node).saturating_sub(of(before)) as f64;
            self.used.nodes_cpu_s += grown(|node| node.cpu_us) / 1e6;
            self.used.peer_messages += grown(|node| node.peer_frames);
            self.used.syncs += grown(|node| node.log_syncs);
            self.used.state_writes += grown(|node| node.state_writes);
            self.used.written_bytes += grown(|node| node.written_bytes);
            self.used.heartbeats += grown(|node| node.heartbeats);
            self.nodes.insert(node.id, node.clone());
        }
        for shard in &cluster.shards {
            let known = self.applied.entry(shard.shard).or_default();
            *known = shard.applied.max(*known);
        }
        self.used.raft_entries = self.applied.values().sum::<u64>() as f64;
        let members = cluster.nodes.iter().filter_map(|node| self.nodes.get(&node.id));
        let (nodes, memory_bytes) = (members.clone().count() as u64, members.map(|node| node.rss_bytes).sum());
        Reading { nodes, memory_bytes, used: self.used, ..Reading::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The syncs that the meter has counted after each report of a node's syncs and uptime.
    fn counted<const N: usize>(reports: [(u64, u64); N]) -> [f64; N] {
        let mut meter = Meter::default();
        reports.map(|(syncs, uptime_s)| {
            let node = NodeView { up: syncs > 0, cpu_us: syncs, log_syncs: syncs, uptime_s, ..NodeView::default() };
            meter.observe(&Cluster { nodes: vec![node], ..Cluster::default() }).used.syncs
        })
    }

    #[test]
    fn a_restarted_node_counts_on() {
        assert_eq!(counted([(700, 10), (900, 11), (0, 0), (50, 1)]), [700.0, 900.0, 900.0, 950.0]);
        assert_eq!(counted([(500, 100), (600, 3)]), [500.0, 1_100.0]);
    }

    #[test]
    fn an_outdated_report_is_no_restart() {
        assert_eq!(counted([(900, 14), (880, 14), (800, 13), (1_000, 15)]), [900.0, 900.0, 900.0, 1_000.0]);
    }
}
