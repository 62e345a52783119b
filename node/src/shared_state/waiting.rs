//! Lease requests that wait for work. New work wakes one of them, never all: a request that leaves work behind wakes
//! the next.

use super::sync::{ArcSwap, AtomicUsize, Notify, Ordering, fence};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Requests that wait for one queue.
#[derive(Default)]
pub struct WaitQueue {
    notify: Notify,
    waiting: AtomicUsize,
}

impl WaitQueue {
    /// Wakes one waiting request. Returns whether there was one.
    pub fn wake_one(&self) -> bool {
        // The work is in the index already: a request that enters after this fence sees it.
        fence(Ordering::SeqCst);
        let waits = self.waiting.load(Ordering::Acquire) > 0;
        if waits {
            self.notify.notify_one();
        }
        waits
    }

    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Joins the wait queue until the returned guard is dropped.
    pub fn enter(self: &Arc<Self>) -> WaitGuard {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        fence(Ordering::SeqCst);
        WaitGuard { queue: self.clone() }
    }
}

pub struct WaitGuard {
    queue: Arc<WaitQueue>,
}

impl WaitGuard {
    pub async fn woken(&self) {
        self.queue.notify.notified().await;
    }

    pub fn queue(&self) -> &Arc<WaitQueue> {
        &self.queue
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.queue.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The wait queues of all queues, created on first use.
#[derive(Default)]
pub struct WaitQueues {
    queues: ArcSwap<BTreeMap<u32, Arc<WaitQueue>>>,
}

impl WaitQueues {
    pub fn of(&self, queue: u32) -> Arc<WaitQueue> {
        if let Some(waiters) = self.queues.load().get(&queue) {
            return waiters.clone();
        }
        self.queues.rcu(|queues| {
            let mut queues = BTreeMap::clone(queues);
            queues.entry(queue).or_default();
            queues
        });
        self.queues.load().get(&queue).expect("just made, and never removed").clone()
    }

    /// Call this when a queue has new work. Returns whether a request waits for it.
    pub fn wake(&self, queue: u32) -> bool {
        self.queues.load().get(&queue).is_some_and(|waiters| waiters.wake_one())
    }

    /// Number of waiting requests by queue.
    pub fn waiting(&self) -> Vec<(u32, u64)> {
        self.queues
            .load()
            .iter()
            .map(|(&queue, waiters)| (queue, waiters.waiting() as u64))
            .filter(|(_, n)| *n > 0)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_wake_between_looking_and_waiting_is_kept() {
        let queues = WaitQueues::default();
        let guard = queues.of(7).enter();
        queues.wake(7);
        assert_eq!(guard.woken().now_or_never(), Some(()));
        assert_eq!(guard.woken().now_or_never(), None, "one wake is one look");
    }

    #[test]
    fn one_is_woken_and_passes_the_wake_on_if_it_leaves() {
        let queues = WaitQueues::default();
        let (first, second) = (queues.of(7).enter(), queues.of(7).enter());
        let (mut one, mut two) = (Box::pin(first.woken()), Box::pin(second.woken()));
        assert_eq!((one.as_mut().now_or_never(), two.as_mut().now_or_never()), (None, None));
        queues.wake(7);
        assert_eq!(two.as_mut().now_or_never(), None);
        drop(one);
        assert_eq!(two.now_or_never(), Some(()));
    }

    #[test]
    fn nobody_is_woken_for_a_queue_that_nobody_asks_for() {
        let queues = WaitQueues::default();
        drop(queues.of(7).enter());
        queues.wake(7);
        queues.wake(8);
        assert_eq!(queues.of(7).enter().woken().now_or_never(), None);
        assert!(queues.waiting().is_empty());
    }
}
