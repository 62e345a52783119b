//! What a node knows about trouble with shards and replicas, its own and those of others.

use super::NodeState;
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::meta::repair::Health;
use moso_shard::members::Step;
use moso_store::StateStore;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Shards that are in some condition, and since when.
#[derive(Clone, Debug, Default)]
pub struct Since(BTreeMap<u16, Instant>);

impl Since {
    /// The same for the shards that are in the condition now.
    pub fn update(&self, shards: impl IntoIterator<Item = u16>) -> Since {
        Since(
            shards.into_iter().map(|shard| (shard, self.0.get(&shard).copied().unwrap_or_else(Instant::now))).collect(),
        )
    }

    pub fn age(&self, shard: u16) -> Option<Duration> {
        self.0.get(&shard).map(Instant::elapsed)
    }

    pub fn at_least(&self, time: Duration) -> impl Iterator<Item = u16> {
        self.0.iter().filter(move |(_, since)| since.elapsed() >= time).map(|(shard, _)| *shard)
    }
}

/// A summary of the nodes' reports, which is made twice a second.
#[derive(Debug, Default)]
pub struct Outlook {
    /// Its shards have been leaderless for longer than an election takes.
    pub health: Health,
    /// Shards whose leader this node does not know or cannot reach, including the meta group.
    pub unreached: Since,
    /// Those of them with most replicas on nodes that no reachable node is connected to.
    pub without_majority: Since,
    pub changing: Since,
    /// Shard and node of the new replicas that do not vote yet.
    pub joining: BTreeSet<(u16, u32)>,
    /// Nodes whose disks have no room for the outputs of further jobs.
    pub refusing_leases: BTreeSet<u32>,
    /// Nodes that have taken no entries for so long that no log is kept for them.
    pub exhausted: BTreeSet<u32>,
    /// At least half of the reachable nodes are short of CPU, so that workers cannot simply move to another one.
    pub are_many_starved: bool,
}

impl Outlook {
    /// Whether a shard has no majority, or has had no leader for longer than an election takes.
    pub fn is_lost(&self, shard: u16) -> bool {
        self.without_majority.age(shard).is_some() || self.health.leaderless.contains(&shard)
    }
}

/// How far a leader is with changing its shard's members.
#[derive(Clone, Debug, Default)]
pub struct ChangeProgress {
    pub voters: Vec<u64>,
    pub step: Option<Step>,
    /// The receiver and the error, if the last snapshot has failed.
    pub failed_snapshot: Option<(u64, String)>,
}

impl NodeState {
    /// The states on this node by shard, beginning with that of the meta group.
    pub fn stores(&self) -> impl Iterator<Item = (u16, Arc<StateStore>)> {
        let shards = self.shards.with_new().map(|slot| (slot.shard, slot.store.load_full()));
        [(0, self.meta.store())].into_iter().chain(shards).filter_map(|(shard, store)| Some((shard, store?)))
    }

    /// The shards whose replica on this node is damaged, but still votes.
    pub fn unreadable(&self) -> Vec<u16> {
        self.stores().filter(|(_, store)| store.is_damaged()).map(|(shard, _)| shard).collect()
    }

    pub fn may_lead(&self, node: u32, shard: u16) -> bool {
        !self.is_draining(node) && !self.health.outlook().health.damaged.contains(&(shard, node))
    }

    /// Whether another replica is fit to lead.
    pub fn has_heir(&self, shard: u16) -> bool {
        let nodes = self.shard(shard).map_or_else(|| self.meta.voters(), |slot| slot.replicas.load());
        nodes.iter().any(|&node| node != self.node && self.may_lead(node, shard))
    }

    /// Lets the caller repeat a read that has met damage, because another replica is about to lead.
    pub fn retry_if_damaged(&self, shard: u16, fault: Fault) -> Fault {
        match fault.code == Code::Internal && self.unreadable().contains(&shard) && self.has_heir(shard) {
            true => Fault { code: Code::NotLeader, ..fault },
            false => fault,
        }
    }
}
