//! The leader's node reconciles a shard's members with the target.

use super::{Around, Group};
use crate::{meta, placement};
use moso_shard::members::Step;

/// Time between two steps, ms on the node's clock.
const STEP_MS: (u64, u64) = (800, 1_200);

impl Group {
    /// Takes the next step, once a second.
    pub(super) fn reconcile(&mut self, around: &mut Around<'_>) {
        if around.mono_ms < self.reconcile_ms {
            return;
        }
        self.reconcile_ms = around.mono_ms + around.env.within(STEP_MS);
        let (node, shard, delay_ms) = (around.here.0, self.shard, meta::delay(around.env));
        if let Some(term) = self.raft.needs_table() {
            // The node reads the target.
            around.env.after(delay_ms, move |world| {
                let view = world.env.meta.truth(shard);
                world.env.meta.learn(node, shard, view);
                world.env.tell(0, node, shard, move |group, _, _| {
                    group.raft.table_read(term);
                    Ok(())
                });
                Ok(())
            });
            return;
        }
        let (target, _) = around.env.meta.view(node, shard);
        let (version, members) = (target.version, target.members.clone());
        match self.raft.reconcile(&members, version) {
            Some(Step::Change(change)) => {
                around.env.cover.count("members: changes asked for");
                self.note(around, format_args!("proposes, for target {version}: {:?}", change.changes));
            }
            Some(Step::GiveAway(_)) => around.env.cover.count("members: leaderships given away"),
            Some(Step::Done) if around.env.meta.truth(shard).settled < version => {
                around.env.after(delay_ms, move |world| placement::settled(world, shard, version));
            }
            Some(Step::Done | Step::Wait(_)) | None => {}
        }
    }
}
