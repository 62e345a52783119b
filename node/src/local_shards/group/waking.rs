//! Announces ready jobs of shards led here, to a lease request waiting on this node and to the other nodes.

use crate::shared_state::dispatch::DispatchState;
use moso_queue::{ClassId, Machine, ReadyIndex};
use std::sync::Arc;

/// Wakes one lease request that waits for the queue of this class. Other nodes hear of the work unless a request waits
/// here that can take all of it.
pub(super) fn wake_waiting(
    machine: &Machine,
    shard: u16,
    class: ClassId,
    index: Option<&Arc<ReadyIndex>>,
    dispatch: &DispatchState,
) {
    let Some(queue) = machine.classes().find(class).map(|class| class.key.queue) else { return };
    let ready = index.map_or(u64::MAX, |index| index.ready(queue));
    let little = ready <= 1 || ready <= dispatch.parked().most(queue).into();
    if little {
        dispatch.updates().keep(queue);
    }
    if !dispatch.wake(queue) || !little {
        dispatch.updates().queue(shard, queue);
    }
}

pub(super) fn wake_all_queues(index: Option<&Arc<ReadyIndex>>, dispatch: &DispatchState) {
    for queue in index.into_iter().flat_map(|index| index.queues()) {
        dispatch.wake(queue);
    }
}
