//! Bootstrap: the initial placement of replicas in a new cluster.

use crate::config::Config;
use moso_proto::object::Node;
use moso_proto::object::ShardTable;
use moso_proto::shards::FOUNDING_INCARNATION;
use moso_proto::shards::replica_id;
use moso_queue::meta::MetaView;
use moso_shard::members::Members;
use raft::eraftpb::ConfState;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum voters of the meta group. The other nodes are learners.
const META_VOTERS: usize = 5;

/// The id of a node's bootstrap replica, of any shard or the meta group.
pub fn peer_of(node: u32) -> u64 {
    replica_id(node, FOUNDING_INCARNATION)
}

/// Places replica k of shard s on node s + k, to spread leaders and replicas evenly.
pub fn shard_table(config: &Config, shards: u16) -> ShardTable {
    let mut nodes: Vec<u32> = config.members.iter().map(|m| m.node).collect();
    nodes.sort_unstable();
    let replicas = (config.replicas as usize).min(nodes.len());
    let place = |shard: usize| (0..replicas).map(|k| nodes[(shard + k) % nodes.len()]).collect();
    ShardTable { replicas: (0..usize::from(shards)).map(place).collect(), ..ShardTable::default() }
}

/// The objects that the first leader of the meta group writes.
pub fn bootstrap(config: &Config) -> Bootstrap {
    let mut nodes: Vec<(u32, Node)> = config
        .members
        .iter()
        .map(|m| {
            (
                m.node,
                Node {
                    api: m.api.clone(),
                    peer: m.peer.clone(),
                    http: m.http.clone(),
                    zone: m.zone.clone(),
                    drain: false,
                },
            )
        })
        .collect();
    nodes.sort_unstable_by_key(|(node, _)| *node);
    Bootstrap { cluster: config.cluster.clone(), nodes, shards: shard_table(config, config.shards) }
}

/// The bootstrap members of a shard.
pub fn initial_members(nodes: &[u32]) -> ConfState {
    ConfState { voters: nodes.iter().map(|&node| peer_of(node)).collect(), ..ConfState::default() }
}

/// The bootstrap members of the meta group. Every node has a replica, so that all nodes know the objects.
pub fn initial_meta_members(config: &Config) -> ConfState {
    let voting = meta_voters(config);
    let learners = config.members.iter().filter(|m| !voting.contains(&m.node)).map(|m| peer_of(m.node)).collect();
    ConfState { learners, ..initial_members(&voting) }
}

/// Nodes that vote in the meta group: the lowest numbers, always an odd count.
pub fn meta_voters(config: &Config) -> Vec<u32> {
    let mut nodes: Vec<u32> = config.members.iter().map(|m| m.node).collect();
    nodes.sort_unstable();
    let count = nodes.len().min(META_VOTERS);
    nodes.truncate(if count.is_multiple_of(2) { count - 1 } else { count });
    nodes
}

/// The voters and learners that the meta group should have: an odd number of voters, spread over the zones. Within that,
/// voters keep their vote, and the nodes with the lowest numbers fill vacancies. A draining node gives up its vote if
/// another node can take it.
pub fn meta_members(view: &MetaView, now: &ConfState) -> Members {
    let all: Vec<u32> = view.nodes().keys().copied().collect();
    let count = all.len().min(META_VOTERS);
    let count = if count.is_multiple_of(2) { count.saturating_sub(1) } else { count };
    let votes = |node: &u32| now.voters.contains(&peer_of(*node));
    let drains = |node: &u32| view.node(*node).is_some_and(|node| node.drain);
    let mut order = all.clone();
    order.sort_by_key(|node| (drains(node), !votes(node), *node));
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    let mut before_in_zone = |node: &u32| match view.node(*node).map_or("", |node| &node.zone) {
        "" => 0,
        zone => *seen.entry(zone).and_modify(|seen| *seen += 1).or_default(),
    };
    order.sort_by_cached_key(|node| (drains(node), before_in_zone(node)));
    let voters: BTreeSet<u64> = order.into_iter().take(count).map(peer_of).collect();
    let learners = all.into_iter().map(peer_of).filter(|peer| !voters.contains(peer)).collect();
    Members { voters, learners }
}

/// The initial objects of a cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    pub cluster: String,
    pub nodes: Vec<(u32, Node)>,
    /// The replicas of each shard.
    pub shards: ShardTable,
}
