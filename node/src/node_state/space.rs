//! Gathers what this node knows about the disks of a shard's replicas.

use super::NodeState;
use moso_proto::shards::node_of;
use moso_queue::leader::admission::space::{self, Space};

impl NodeState {
    /// Returns why a shard led here must refuse new work for lack of disk space.
    pub fn space_refusal(&self, shard: u16) -> Option<String> {
        if let Some(why) = self.health.disk().refusal() {
            return Some(why);
        }
        let (slot, reports, outlook) = (self.shard(shard)?, self.hints(), self.health.outlook());
        let space = |node| match reports.get(&node).and_then(|report| report.vitals()) {
            _ if node == self.node => Space::Enough,
            Some(vitals) if vitals.disk_low => Space::Low,
            Some(_) if outlook.health.up.contains(&node) => Space::Enough,
            _ => Space::Unreachable,
        };
        // While replicas move, the present voters differ from the future ones, and both must store the new work.
        space::refusal(shard, slot.replicas.load().iter().copied(), space)
            .or_else(|| space::refusal(shard, slot.change.lock().voters.iter().copied().map(node_of), space))
    }
}
