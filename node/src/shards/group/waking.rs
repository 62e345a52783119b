//! Announces ready jobs of shards led here, to a lease request waiting on this node and to the other nodes.

use crate::directory::Directory;
use moso_queue::{ClassId, Machine, ReadyIndex};
use std::sync::Arc;

/// Wakes one lease request that waits for the queue of this class. Other nodes hear of the work unless it is a single job, and
/// a request waits here.
pub(super) fn wake_waiting(
    machine: &Machine,
    shard: u16,
    class: ClassId,
    index: Option<&Arc<ReadyIndex>>,
    directory: &Directory,
) {
    let Some(queue) = machine.classes().find(class).map(|class| class.key.queue) else { return };
    let single = index.is_some_and(|index| index.ready(queue) <= 1);
    if single {
        directory.news.keep(queue);
    }
    if !directory.wake(queue) || !single {
        directory.news.queue(shard, queue);
    }
}

pub(super) fn wake_all_queues(index: Option<&Arc<ReadyIndex>>, directory: &Directory) {
    for (queue, _) in index.map(|i| i.summaries()).unwrap_or_default() {
        directory.wake(queue);
    }
}
