//! Bootstrap: the initial placement of replicas in a new cluster.

use crate::config::Config;
use moso_proto::object::Node;
use moso_proto::object::ShardTable;
use moso_proto::shards::FOUNDING_INCARNATION;
use moso_proto::shards::replica_id;
use moso_queue::meta::voters;
use raft::eraftpb::ConfState;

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
    nodes.truncate(voters::count(nodes.len()));
    nodes
}

/// The initial objects of a cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    pub cluster: String,
    pub nodes: Vec<(u32, Node)>,
    /// The replicas of each shard.
    pub shards: ShardTable,
}
