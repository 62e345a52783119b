//! Announces ready jobs of shards led here, to a lease request waiting on this node and to the other nodes.

use crate::directory::Directory;
use moso_queue::{ClassId, Machine, ReadyIndex};
use std::sync::Arc;

/// Wakes one lease request that waits for the queue of this class. Other nodes hear of the work unless a request waits
/// here that can take all of it.
pub(super) fn wake_waiting(
    machine: &Machine,
    shard: u16,
    class: ClassId,
    index: Option<&Arc<ReadyIndex>>,
    directory: &Directory,
) {
    let Some(queue) = machine.classes().find(class).map(|class| class.key.queue) else { return };
    let ready = index.map_or(u64::MAX, |index| index.ready(queue));
    let little = ready <= 1 || ready <= directory.stands.most(queue).into();
    if little {
        directory.news.keep(queue);
    }
    if !directory.wake(queue) || !little {
        directory.news.queue(shard, queue);
    }
}

pub(super) fn wake_all_queues(index: Option<&Arc<ReadyIndex>>, directory: &Directory) {
    for (queue, _) in index.map(|i| i.summaries()).unwrap_or_default() {
        directory.wake(queue);
    }
}
