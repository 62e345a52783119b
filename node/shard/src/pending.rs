//! Clients waiting for log entries.

use crate::output::Position;
use std::collections::VecDeque;

/// Clients waiting for entries that this leader proposed, by log position.
///
/// A proposal ends in one of two ways: the entry with its index and term is applied ([`take`](Pending::take)), or the
/// proposal is aborted because another entry took its index or the leadership was lost. The next leader may still
/// commit an aborted entry, so its waiters learn that the outcome is unknown, and retry.
///
/// Invariants: indexes rise strictly; there are at most `max` waiting and aborted entries in total.
#[derive(Debug)]
pub struct Pending<T> {
    waiting: VecDeque<(Position, T)>,
    aborted: Vec<T>,
    max: usize,
}

impl<T> Pending<T> {
    /// Holds at most `max` waiters.
    pub fn new(max: usize) -> Pending<T> {
        Pending { waiting: VecDeque::new(), aborted: Vec::new(), max }
    }

    /// Whether there is room for another waiter. Check before proposing.
    pub fn has_room(&self) -> bool {
        self.waiting.len() + self.aborted.len() < self.max
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds a waiter for the entry proposed at `position`. If it replaces an entry of an earlier term, the leadership
    /// was lost in between, so all waiters from that index on are aborted.
    ///
    /// # Panics
    /// If there is no room.
    pub fn push(&mut self, position: Position, waiter: T) {
        assert!(self.has_room(), "{} clients are already waiting", self.max);
        let kept = self.waiting.partition_point(|(at, _)| at.index < position.index);
        self.aborted.extend(self.waiting.drain(kept..).map(|(_, waiter)| waiter));
        self.waiting.push_back((position, waiter));
    }

    /// Removes the waiter for the entry applied at `position`. Waiters for lower indexes, or for this one in another
    /// term, are aborted.
    pub fn take(&mut self, position: Position) -> Option<T> {
        self.abort_below(position.index);
        if self.waiting.front()?.0.index > position.index {
            return None;
        }
        let (at, waiter) = self.waiting.pop_front()?;
        if at == position {
            return Some(waiter);
        }
        self.aborted.push(waiter);
        None
    }

    /// Aborts the waiters up to `index`, whose entries were applied without [`take`](Pending::take).
    pub fn abort_to(&mut self, index: u64) {
        self.abort_below(index.saturating_add(1));
    }

    /// Aborts all waiters. Called when the leadership or the term is lost.
    pub fn abort_all(&mut self) {
        self.aborted.extend(self.waiting.drain(..).map(|(_, waiter)| waiter));
    }

    /// Removes and returns the aborted waiters, which must learn that the outcome is unknown.
    pub fn take_aborted(&mut self) -> Vec<T> {
        std::mem::take(&mut self.aborted)
    }

    fn abort_below(&mut self, index: u64) {
        while self.waiting.front().is_some_and(|(at, _)| at.index < index) {
            self.aborted.extend(self.waiting.pop_front().map(|(_, waiter)| waiter));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    #[test]
    fn a_reply_goes_to_its_entry_alone() {
        let mut pending = Pending::new(8);
        pending.push(at(2, 5), "five");
        pending.push(at(2, 6), "six");
        assert_eq!(pending.take(at(2, 4)), None);
        assert_eq!(pending.take(at(2, 5)), Some("five"));
        assert_eq!(pending.take(at(2, 5)), None);
        assert_eq!(pending.take(at(3, 6)), None);
        assert!(pending.is_empty());
        assert_eq!(pending.take_aborted(), ["six"]);
    }

    #[test]
    fn what_was_skipped_is_aborted() {
        let mut pending = Pending::new(8);
        (5..=8).for_each(|index| pending.push(at(2, index), index));
        assert_eq!(pending.take(at(2, 7)), Some(7));
        assert_eq!(pending.take_aborted(), [5, 6]);
        pending.abort_to(7);
        assert_eq!(pending.len(), 1);
        pending.abort_to(8);
        assert_eq!(pending.take_aborted(), [8]);
    }

    #[test]
    fn a_new_term_at_the_same_index_aborts_the_old() {
        let mut pending = Pending::new(8);
        (5..=7).for_each(|index| pending.push(at(2, index), index));
        pending.push(at(4, 6), 60);
        assert_eq!(pending.take_aborted(), [6, 7]);
        assert_eq!(pending.take(at(2, 5)), Some(5));
        assert_eq!(pending.take(at(4, 6)), Some(60));
    }

    #[test]
    fn waiting_and_aborted_count_until_they_are_taken() {
        let mut pending = Pending::new(2);
        pending.push(at(2, 5), 5);
        pending.push(at(2, 6), 6);
        pending.abort_all();
        assert!(!pending.has_room());
        assert_eq!(pending.take_aborted(), [5, 6]);
        assert!(pending.has_room());
    }
}
