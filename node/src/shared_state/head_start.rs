//! Gathers the facts for the [head start](moso_queue::dispatch::spread::Service) of this node's workers.

use super::{NodeState, ShardSlot};
use moso_queue::ReadyIndex;
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::spread::Service;
use std::sync::atomic::Ordering::Relaxed;

impl NodeState {
    /// The work of a queue in a shard led here, as other nodes may see it. Work that is withheld is reported later.
    pub fn hint_for_others(&self, slot: &ShardSlot, queue: u32, index: &ReadyIndex, facts: &Facts) -> QueueHint {
        let (hint, updates) = (slot.view.copy(queue, index, facts), self.dispatch.updates());
        let service = Service { commit_us: slot.commit_us.load(Relaxed), served_ms: slot.served_ms.load(Relaxed) };
        let is_new = !updates.known.has_work(slot.shard, queue);
        let head_start = || service.head_start_ms(&hint, facts, || self.lowest_rank_elsewhere(queue, facts));
        let Some(left_ms) = is_new.then(head_start).flatten() else { return hint };
        updates.queue_at(slot.shard, queue, facts.mono_ms + left_ms);
        QueueHint { queue, ..QueueHint::default() }
    }

    fn lowest_rank_elsewhere(&self, queue: u32, facts: &Facts) -> Option<i32> {
        let mut lowest = None;
        for report in self.hints().values() {
            report.work(queue, |_, hint| {
                lowest = hint.classes.iter().map(|class| class.rank(facts)).chain(hint.unlisted).chain(lowest).min();
            });
        }
        lowest
    }
}
