//! Publishes which replicas of a group that is led here are current.

use super::{Group, Kind};
use crate::net::peer::Peers;
use crate::shared_state::NodeState;
use moso_proto::health::DegradedShard;
use moso_proto::shards::node_of;
use moso_shard::members::Members;

impl<K: Kind> Group<K> {
    pub(super) fn publish_replication(&mut self, wanted: &Members, state: &NodeState, peers: &Peers, now_ms: u64) {
        let (replica, outlook) = (self.raft.core_ref().replica_ref(), state.health.outlook());
        let is_reachable = |peer| node_of(peer) == state.node || peers.is_connected(node_of(peer));
        // A node destroys a replica as soon as it should have a new one, long before the old one loses its vote.
        let exists = |peer| !wanted.voters.iter().any(|new| *new != peer && node_of(*new) == node_of(peer));
        let (behind, members) =
            (self.followers.behind(replica, |peer| is_reachable(peer) && exists(peer), now_ms), replica.conf_state());
        let is_current = |peer: &u64| {
            !outlook.health.damaged.contains(&(self.shard, node_of(*peer)))
                && is_reachable(*peer)
                && exists(*peer)
                && !behind.contains_key(peer)
        };
        let is_settled = members.voters_outgoing.is_empty() && members.voters.len() == wanted.voters.len();
        let is_whole = is_settled
            && behind.is_empty()
            && members.voters.iter().all(|peer| wanted.voters.contains(peer) && is_current(peer));
        let degraded = (!is_whole).then(|| {
            let (mut report, sets) = (DegradedShard::default(), [&members.voters, &members.voters_outgoing]);
            let describe = |set: &Vec<u64>| set.iter().map(|peer| (node_of(*peer), is_current(peer))).collect();
            (report.shard, report.voters) =
                (self.shard, sets.into_iter().filter(|set| !set.is_empty()).map(describe).collect());
            report.behind =
                behind.iter().map(|(peer, since_ms)| (node_of(*peer), (now_ms - since_ms) / 1_000)).collect();
            report
        });
        state.health.replication.lock().insert(self.shard, degraded);
    }
}
