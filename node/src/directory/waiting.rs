//! Lease requests that wait for work. New work wakes one of them, never all: a request that leaves work behind wakes
//! the next.

use super::sync::{ArcSwap, AtomicUsize, Notify, Ordering, fence};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Requests that wait for one queue.
#[derive(Default)]
pub struct WaitRoom {
    notify: Notify,
    waiting: AtomicUsize,
}

impl WaitRoom {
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
    pub fn enter(self: &Arc<Self>) -> Place {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        fence(Ordering::SeqCst);
        Place { room: self.clone() }
    }
}

pub struct Place {
    room: Arc<WaitRoom>,
}

impl Place {
    pub async fn woken(&self) {
        self.room.notify.notified().await;
    }

    pub fn room(&self) -> &Arc<WaitRoom> {
        &self.room
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.room.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The wait queues of all queues, created on first use.
#[derive(Default)]
pub struct WaitRooms {
    rooms: ArcSwap<BTreeMap<u32, Arc<WaitRoom>>>,
}

impl WaitRooms {
    pub fn room(&self, queue: u32) -> Arc<WaitRoom> {
        if let Some(room) = self.rooms.load().get(&queue) {
            return room.clone();
        }
        self.rooms.rcu(|rooms| {
            let mut rooms = BTreeMap::clone(rooms);
            rooms.entry(queue).or_default();
            rooms
        });
        self.rooms.load().get(&queue).expect("just made, and never removed").clone()
    }

    /// Call this when a queue has new work. Returns whether a request waits for it.
    pub fn wake(&self, queue: u32) -> bool {
        self.rooms.load().get(&queue).is_some_and(|room| room.wake_one())
    }

    /// Number of waiting requests by queue.
    pub fn waiting(&self) -> Vec<(u32, u64)> {
        self.rooms.load().iter().map(|(&queue, room)| (queue, room.waiting() as u64)).filter(|(_, n)| *n > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_wake_between_looking_and_waiting_is_kept() {
        let rooms = WaitRooms::default();
        let place = rooms.room(7).enter();
        rooms.wake(7);
        assert_eq!(place.woken().now_or_never(), Some(()));
        assert_eq!(place.woken().now_or_never(), None, "one wake is one look");
    }

    #[test]
    fn one_is_woken_and_passes_the_wake_on_if_it_leaves() {
        let rooms = WaitRooms::default();
        let (first, second) = (rooms.room(7).enter(), rooms.room(7).enter());
        let (mut one, mut two) = (Box::pin(first.woken()), Box::pin(second.woken()));
        assert_eq!((one.as_mut().now_or_never(), two.as_mut().now_or_never()), (None, None));
        rooms.wake(7);
        assert_eq!(two.as_mut().now_or_never(), None);
        drop(one);
        assert_eq!(two.now_or_never(), Some(()));
    }

    #[test]
    fn nobody_is_woken_for_a_queue_that_nobody_asks_for() {
        let rooms = WaitRooms::default();
        drop(rooms.room(7).enter());
        rooms.wake(7);
        rooms.wake(8);
        assert_eq!(rooms.room(7).enter().woken().now_or_never(), None);
        assert!(rooms.waiting().is_empty());
    }
}
