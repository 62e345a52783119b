//! Whether this node can name the queues and shares of a shard's jobs. The shard and the meta group are replicated
//! separately, so a job may arrive before its queue, which would then pass for deleted.

use super::{NodeState, ShardSlot};
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::meta::MetaView;
use moso_queue::records::class::Numbers;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum time that a request waits for this node to learn of an object that exists.
pub const BEHIND_MAX: Duration = Duration::from_millis(1_500);
/// A number that a working meta group has not told of for this long never existed there, ms: in a backup, a shard may be
/// newer than the objects.
const UNKNOWN_AFTER_MS: u64 = 10_000;

/// The highest numbers in a shard's jobs.
#[derive(Clone, Copy, Default)]
pub struct Named {
    pub numbers: Numbers,
    /// When they last changed, monotonic ms.
    pub since_ms: u64,
}

impl NodeState {
    /// Whether a shard has jobs of a queue or share that is newer than these objects.
    pub fn is_ahead_of(&self, slot: &ShardSlot, meta: &MetaView) -> bool {
        let Named { numbers, since_ms } = *slot.named.lock();
        !meta.has_numbered(numbers) && (self.clock.mono_ms() < since_ms + UNKNOWN_AFTER_MS || self.meta.leader() == 0)
    }

    /// The cluster's objects, once they include those that a shard's jobs refer to.
    pub async fn meta_for(&self, shard: u16) -> Result<Arc<MetaView>, Fault> {
        let deadline = Instant::now() + BEHIND_MAX;
        loop {
            let changed = self.meta.changed();
            let meta = self.meta.load_full();
            if self.shard(shard).is_none_or(|slot| !self.is_ahead_of(slot, &meta)) {
                return Ok(meta);
            }
            if timeout_at(deadline, changed).await.is_err() {
                let message = format!("node {} does not know about a new queue or share yet: try again", self.node);
                return Err(Fault { retry_after_ms: 100, ..Fault::new(Code::Unavailable, message) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_shards::calls::GetTask;
    use crate::local_shards::local::tests::leader;
    use crate::local_shards::query::{self};

    #[tokio::test]
    async fn a_query_is_not_answered_with_older_objects_than_its_jobs() {
        let (local, inbox) = leader();
        let node_state = &local.node_state;
        let (slot, now_ms) = (node_state.shard(1).unwrap(), node_state.clock.mono_ms());
        let is_ahead = |numbers, since_ms| {
            *slot.named.lock() = Named { numbers, since_ms };
            node_state.is_ahead_of(slot, &node_state.meta.load())
        };
        let (queue, share) = (Numbers { queue: 900, share: 0 }, Numbers { queue: 0, share: 900 });
        node_state.meta.set_leader(2);
        assert!(!is_ahead(Numbers::default(), now_ms) && is_ahead(share, u64::MAX / 2));
        assert!(!is_ahead(queue, now_ms - UNKNOWN_AFTER_MS), "the meta group would have told of it");
        node_state.meta.set_leader(0);
        assert!(is_ahead(queue, now_ms - UNKNOWN_AFTER_MS));
        let answer = query::run(&local, 1, GetTask { seq: 1 }).await;
        assert_eq!((answer.unwrap_err().code, inbox.is_empty()), (Code::Unavailable, true));
    }
}
