//! The queues through which other threads reach a reactor.

use crate::local_shards::group::AnyGroup;
use crate::local_shards::snapshot::Prepared;
use crate::shared_state::inbox::Bell;
use crossbeam::queue::{ArrayQueue, SegQueue};
use moso_shard::{Message, TransferProgress};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use tokio::sync::oneshot;

/// Maximum queued Raft messages. More are dropped, and Raft resends them.
pub const MESSAGES: usize = 16_384;

/// The reactor of a shard. The number is hashed, because a node of n leads every n-th shard, and these should be spread
/// over all reactors. Shard 0 always belongs to the first one.
pub fn reactor_of(shard: u16, reactors: usize) -> usize {
    (u32::from(shard).wrapping_mul(0x9e37_79b9) >> 16) as usize % reactors
}

/// Infrequent tasks of a reactor.
pub enum Task {
    /// Adds a replica that joins.
    Add(Box<AnyGroup>),
    /// Retires the replica with this id before it is destroyed.
    Retire { shard: u16, peer: u64 },
    /// The shard table has changed, and replicas are moving.
    TableChanged,
    /// This node has read the shard table since this term of the shard began.
    TableRead { shard: u16, term: u64 },
    /// Reports the progress of a snapshot sent to a follower.
    Transfer {
        shard: u16,
        peer: u64,
        /// Created, received or failed.
        progress: TransferProgress,
    },
    /// A snapshot of a leader's state has arrived.
    Prepared {
        shard: u16,
        snapshot: Prepared,
        /// Receives whether the local replica needs the snapshot.
        taken: oneshot::Sender<bool>,
    },
}

/// The queues of a reactor.
pub struct Mailbox {
    /// Boxed, because the queue allocates its full capacity from the start.
    pub(crate) messages: ArrayQueue<(u16, Box<Message>)>,
    /// Appends on disk: shard and number. Bounded by the appends in flight.
    pub(crate) persisted: SegQueue<(u16, u64)>,
    /// Finished flushes: shard and durable applied index.
    pub(crate) flushed: SegQueue<(u16, u64)>,
    pub(crate) unreachable: SegQueue<u32>,
    pub(crate) tasks: SegQueue<Task>,
    drain: AtomicBool,
    stop: AtomicBool,
    bell: Arc<Bell>,
}

impl Default for Mailbox {
    fn default() -> Self {
        Mailbox {
            messages: ArrayQueue::new(MESSAGES),
            persisted: SegQueue::new(),
            flushed: SegQueue::new(),
            unreachable: SegQueue::new(),
            tasks: SegQueue::new(),
            drain: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            bell: Arc::default(),
        }
    }
}

impl Mailbox {
    /// Queues a message from another replica, or drops it if the queue is full. The caller must wake the reactor.
    pub fn message(&self, shard: u16, message: Message) {
        if self.messages.push((shard, Box::new(message))).is_err() {
            metrics::counter!("moso_raft_messages_dropped_total").increment(1);
        }
    }

    pub fn wake(&self) {
        self.bell.wake();
    }

    /// Reports that an append is on disk. The caller must wake the result.
    #[must_use]
    pub fn persisted(&self, shard: u16, number: u64) -> Option<Waker> {
        self.persisted.push((shard, number));
        self.bell.announce()
    }

    /// Reports that a shard's state is durable up to this index.
    pub fn flushed(&self, shard: u16, index: u64) {
        self.flushed.push((shard, index));
        self.wake();
    }

    pub fn unreachable(&self, node: u32) {
        self.unreachable.push(node);
        self.wake();
    }

    /// Queues a task for the next turn.
    pub fn task(&self, task: Task) {
        self.tasks.push(task);
        self.wake();
    }

    /// Asks the reactor to transfer its leaderships to other nodes.
    pub fn drain(&self) {
        self.drain.store(true, Ordering::Release);
        self.wake();
    }

    pub fn is_draining(&self) -> bool {
        self.drain.load(Ordering::Acquire)
    }

    pub fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.wake();
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Wakes the reactor. Its inboxes share it.
    pub fn bell(&self) -> Arc<Bell> {
        self.bell.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shards_that_a_node_leads_are_spread_over_its_reactors() {
        for (nodes, reactors) in [(2, 2), (3, 3), (4, 4), (4, 8), (8, 4), (8, 8), (12, 4), (16, 8)] {
            for node in 0..nodes {
                let mut led = vec![0; reactors];
                (1..=512).filter(|shard| shard % nodes == node).for_each(|shard| led[reactor_of(shard, reactors)] += 1);
                let (most, all) = (*led.iter().max().unwrap(), led.iter().sum::<usize>());
                assert!(most * reactors <= 2 * all, "{nodes} nodes, {reactors} reactors: {led:?}");
            }
            assert_eq!(reactor_of(0, reactors), 0);
        }
    }
}
