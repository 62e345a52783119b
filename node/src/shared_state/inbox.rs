//! Requests waiting for a shard.

use crossbeam::queue::SegQueue;
use futures::task::AtomicWaker;
use moso_proto::id::SHARD_MAX;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Instant;

/// Requests in order of arrival, with their arrival times. Memory is allocated only as it fills, because a node may
/// have thousands of shards, most of them with empty inboxes.
struct Lane<R> {
    queue: SegQueue<(R, Instant)>,
    /// Includes requests that are being added.
    len: AtomicUsize,
}

impl<R> Lane<R> {
    fn new() -> Self {
        Lane { queue: SegQueue::new(), len: AtomicUsize::new(0) }
    }

    /// Adds a request, or returns it if there are `max` already.
    fn push(&self, request: R, max: usize) -> Result<(), R> {
        if self.len.fetch_add(1, Ordering::Relaxed) >= max {
            self.len.fetch_sub(1, Ordering::Relaxed);
            return Err(request);
        }
        self.queue.push((request, Instant::now()));
        Ok(())
    }

    fn pop(&self) -> Option<(R, Instant)> {
        let request = self.queue.pop()?;
        self.len.fetch_sub(1, Ordering::Relaxed);
        Some(request)
    }
}

/// Wakes a reactor, and tells it which inboxes have requests, so that a shard at rest adds nothing to a turn.
pub struct Bell {
    /// Something has arrived since [`Bell::clear`].
    has_news: AtomicBool,
    reactor: AtomicWaker,
    /// A bit for each shard.
    rung: [AtomicU64; (SHARD_MAX as usize + 1) / 64],
}

impl Default for Bell {
    fn default() -> Self {
        let rung = std::array::from_fn(|_| AtomicU64::new(0));
        Bell { has_news: AtomicBool::new(false), reactor: AtomicWaker::new(), rung }
    }
}

impl Bell {
    fn ring(&self, shard: u16) {
        self.rung[usize::from(shard / 64)].fetch_or(1 << (shard % 64), Ordering::Release);
        self.wake();
    }

    pub fn wake(&self) {
        self.announce().into_iter().for_each(Waker::wake);
    }

    /// Like [`Bell::wake`], but the caller must wake the result.
    #[must_use]
    pub fn announce(&self) -> Option<Waker> {
        if self.has_news.swap(true, Ordering::AcqRel) { None } else { self.reactor.take() }
    }

    /// The reactor calls this before it looks at its queues.
    pub fn clear(&self) {
        self.has_news.swap(false, Ordering::AcqRel);
    }

    pub fn has_news(&self) -> bool {
        self.has_news.load(Ordering::Acquire)
    }

    /// Whether there is news. If not, the next wakes this task.
    pub fn listen(&self, task: &Waker) -> bool {
        self.reactor.register(task);
        self.has_news()
    }

    /// Appends the shards up to `last` whose inboxes have got requests since the last call.
    pub fn take(&self, last: u16, shards: &mut Vec<u16>) {
        for (word, first) in self.rung.iter().zip((0..=last).step_by(64)) {
            let mut bits = if word.load(Ordering::Relaxed) == 0 { 0 } else { word.swap(0, Ordering::Acquire) };
            while bits != 0 {
                shards.push(first + bits.trailing_zeros() as u16);
                bits &= bits - 1;
            }
        }
    }
}

/// Requests waiting for a shard. If it is full, callers are told at once to retry later.
pub struct Inbox<R> {
    lane: Lane<R>,
    /// Requests for running jobs. They overtake all others.
    urgent: Lane<R>,
    capacity: usize,
    shard: u16,
    bell: Arc<Bell>,
}

impl<R> Inbox<R> {
    /// Creates an inbox with room for `capacity` urgent and as many other requests.
    pub fn new(capacity: usize, shard: u16, bell: Arc<Bell>) -> Self {
        Inbox { lane: Lane::new(), urgent: Lane::new(), capacity, shard, bell }
    }

    /// Adds a request, or returns it if the inbox is full.
    pub fn send(&self, request: R) -> Result<(), R> {
        self.send_within(request, 100)
    }

    /// Adds a request, or returns it if the inbox is filled to `percent`. The rest is reserved for more important
    /// requests.
    pub fn send_within(&self, request: R, percent: usize) -> Result<(), R> {
        self.lane.push(request, (self.capacity * percent).div_ceil(100))?;
        self.wake();
        Ok(())
    }

    /// Adds a request that overtakes those that are not urgent.
    pub fn send_urgent(&self, request: R) -> Result<(), R> {
        self.urgent.push(request, self.capacity)?;
        self.wake();
        Ok(())
    }

    /// Takes the oldest request, urgent ones first, and its arrival time.
    pub fn take(&self) -> Option<(R, Instant)> {
        self.urgent.pop().or_else(|| self.lane.pop())
    }

    pub fn is_empty(&self) -> bool {
        self.urgent.queue.is_empty() && self.lane.queue.is_empty()
    }

    pub fn wake(&self) {
        self.bell.ring(self.shard);
    }
}

/// Maximum requests waiting at a shard: a second's worth of single calls.
pub const INBOX: usize = 8_192;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inbox_keeps_room_for_more_important_requests() {
        let inbox = Inbox::new(8, 1, Arc::default());
        (0..4).for_each(|n| inbox.send_within(n, 50).unwrap());
        assert_eq!(inbox.send_within(4, 50), Err(4));
        (4..8).for_each(|n| inbox.send(n).unwrap());
        assert_eq!(inbox.send(8), Err(8));
        assert_eq!(inbox.take().map(|(n, _)| n), Some(0));
        assert_eq!(inbox.send_within(8, 75), Err(8));
        assert_eq!(inbox.send(8), Ok(()));
    }

    #[test]
    fn the_bell_names_each_inbox_with_new_requests_once() {
        let (bell, mut shards) = (Arc::<Bell>::default(), Vec::new());
        let inboxes = [0, 63, 64, 65, SHARD_MAX].map(|shard| Inbox::new(8, shard, bell.clone()));
        [4, 0, 1, 2, 2].into_iter().for_each(|at: usize| inboxes[at].send(()).unwrap());
        (0..2).for_each(|_| bell.take(SHARD_MAX, &mut shards));
        assert_eq!(shards, [0, 63, 64, SHARD_MAX]);
    }

    #[test]
    fn the_first_news_wakes_the_reactor_and_none_is_lost() {
        let bell = Bell::default();
        assert!(!bell.listen(Waker::noop()));
        assert!(bell.announce().is_some() && bell.announce().is_none());
        bell.clear();
        bell.wake();
        assert!(bell.listen(Waker::noop()), "it came while the reactor worked");
    }

    #[test]
    fn urgent_requests_overtake_and_have_room_of_their_own() {
        let inbox = Inbox::new(2, 1, Arc::default());
        (0..2).for_each(|n| inbox.send(n).unwrap());
        assert_eq!(inbox.send(2), Err(2));
        (10..12).for_each(|n| inbox.send_urgent(n).unwrap());
        assert_eq!(inbox.send_urgent(12), Err(12));
        assert!(std::iter::from_fn(|| inbox.take().map(|(n, _)| n)).eq([10, 11, 0, 1]) && inbox.is_empty());
    }
}
