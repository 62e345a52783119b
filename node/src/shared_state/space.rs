//! Gathers what this node knows about the disks of a shard's replicas.

use super::NodeState;
use moso_proto::shards::node_of;
use moso_queue::leader::admission::space::{self, Space};
use moso_store::disk::Level;

impl NodeState {
    /// Returns why a shard led here must refuse new work for lack of disk space.
    pub fn space_refusal(&self, shard: u16) -> Option<String> {
        let (slot, reports, outlook, disk) =
            (self.shard(shard)?, self.hints(), self.health.outlook(), self.health.disk());
        if (disk.level() >= Level::Full || slot.replicas.load().len() == 1)
            && let Some(why) = disk.refusal()
        {
            return Some(why);
        }
        // Draining a node is the quick way to stop its disk from limiting the others.
        let stays = |node| self.meta.load().node(node).is_some_and(|node| !node.drain);
        let of = |node, is_low, is_outgrown| match is_low {
            true if is_outgrown && stays(node) => Space::Outgrown,
            true => Space::Low,
            false => Space::Enough,
        };
        let space = |node| match reports.get(&node).and_then(|report| report.vitals()) {
            _ if node == self.node => of(node, disk.level() != Level::Enough, disk.is_outgrown()),
            Some(vitals) if outlook.health.up.contains(&node) => {
                of(node, vitals.disk_low, vitals.health.disk.is_outgrown)
            }
            _ => Space::Unreachable,
        };
        // While replicas move, the present voters differ from the future ones, and both must store the new work.
        space::refusal(shard, slot.replicas.load().iter().copied(), space)
            .or_else(|| space::refusal(shard, slot.change.lock().voters.iter().copied().map(node_of), space))
    }

    /// The same for leases and stored outputs, which would take the space that deleting jobs needs.
    pub fn output_refusal(&self, shard: u16) -> Option<String> {
        let outlook = self.health.outlook();
        outlook.refusing_leases.first()?;
        let space = |node| match outlook.health.up.contains(&node) {
            true if outlook.refusing_leases.contains(&node) => Space::Low,
            true => Space::Enough,
            false => Space::Unreachable,
        };
        space::refusal(shard, self.shard(shard)?.replicas.load().iter().copied(), space)
    }

    pub fn is_nearly_full(&self, node: u32) -> bool {
        let told = || self.hints().get(&node).and_then(|report| report.vitals()).is_some_and(|vitals| vitals.disk_low);
        if node == self.node { self.health.disk().level() != Level::Enough } else { told() }
    }
}
