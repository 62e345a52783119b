//! Decides how much of a group's log is kept, by its size and by its age.
//!
//! All groups share the log's files, so age is measured in bytes: a *position* is the amount of log that all groups of
//! the node have applied. Busy groups thus get most of the node's budget, and idle ones give theirs up.

use moso_shard::Floors;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

/// Log kept for replicas that are receiving a snapshot, as a multiple of what is kept for lagging ones: about as much
/// as is written in the meantime.
const SNAPSHOT_KEEP_FACTOR: u64 = 4;
/// A large flush is remembered in parts of at least this size, or the log could only be kept in large steps.
const FLUSH_PART_BYTES: u64 = 20 << 20;
/// Maximum flushes remembered. Older ones are merged into the oldest.
const FLUSHES_MAX: usize = 256;
/// This much of a group's log may be of any age, bytes. It is not worth a flush or a snapshot.
pub const SMALL_BYTES: u64 = 1 << 20;
/// The node's budget is that of this many groups for each reactor, which covers the shards that take new tasks.
const GROUPS_PER_REACTOR: u64 = 4;
/// The minimum for a node, because even the smallest cluster submits to six shards.
const GROUPS_MIN: u64 = 8;

/// Bytes of log kept for lagging replicas.
#[derive(Clone, Copy)]
pub struct Budget {
    group: u64,
    node: u64,
}

impl Budget {
    pub fn new(group: u64, reactors: usize) -> Budget {
        Budget { group, node: group * (reactors as u64 * GROUPS_PER_REACTOR).max(GROUPS_MIN) }
    }
}

#[derive(Clone, Copy, Default)]
struct Flush {
    /// The durable applied index afterwards.
    index: u64,
    /// Bytes of log that it covered.
    bytes: u64,
    /// Position of the last entry that it covered.
    position: u64,
}

/// The sizes and ages of the parts of one group's log.
#[derive(Default)]
pub struct Retention {
    flushes: VecDeque<Flush>,
    in_progress: Flush,
    unflushed_bytes: u64,
    /// Position at which the unflushed log ceased to be small.
    unflushed_since: u64,
    /// Position at which the group last applied something.
    applied_at: u64,
}

impl Retention {
    /// Adds what the group has applied since the last call to the node's `position`, and returns that.
    pub fn count(&mut self, unflushed_bytes: u64, position: &AtomicU64) -> u64 {
        let before = std::mem::replace(&mut self.unflushed_bytes, unflushed_bytes);
        let added = unflushed_bytes.saturating_sub(before);
        if added == 0 {
            return position.load(Ordering::Relaxed);
        }
        self.applied_at = position.fetch_add(added, Ordering::Relaxed) + added;
        if before <= SMALL_BYTES {
            self.unflushed_since = self.applied_at;
        }
        self.applied_at
    }

    /// Whether old entries remain only because the state has not been flushed.
    pub fn is_flush_overdue(&self, position: u64, budget: Budget) -> bool {
        self.unflushed_bytes > SMALL_BYTES && position > self.unflushed_since + budget.node
    }

    /// Whether to flush early for the sake of disk space. `old_bytes` is the size of the first entries, which unlike the
    /// counts here includes those from before a restart.
    pub fn is_flush_worthwhile(&self, old_bytes: u64, age_ms: u64, is_urgent: bool) -> bool {
        if is_urgent {
            old_bytes.max(self.unflushed_bytes) > SMALL_BYTES && age_ms >= 10_000
        } else {
            old_bytes > 4 * SMALL_BYTES && age_ms >= 30_000
        }
    }

    pub fn flush_begun(&mut self, bytes: u64, position: u64) {
        self.in_progress = Flush { index: 0, bytes, position: self.applied_at };
        self.unflushed_bytes = self.unflushed_bytes.saturating_sub(bytes);
        self.unflushed_since = position;
    }

    pub fn flush_ended(&mut self, durable: u64) {
        let Flush { bytes, position, .. } = std::mem::take(&mut self.in_progress);
        let from = self.flushes.back().map_or(0, |flush| flush.index).min(durable);
        let parts = (bytes / FLUSH_PART_BYTES).max(1);
        let part = |n: u64| Flush { index: from + (durable - from) * n / parts, bytes: bytes / parts, position };
        self.flushes.extend((1..=parts).map(part));
        while self.flushes.len() > FLUSHES_MAX
            && let Some(merged) = self.flushes.pop_front()
            && let Some(oldest) = self.flushes.front_mut()
        {
            oldest.bytes += merged.bytes;
        }
    }

    /// Up to where the log may be truncated even if replicas still need it.
    pub fn floors(&self, position: u64, budget: Budget) -> Floors {
        let old = self.flushes.iter().rfind(|flush| position > flush.position + budget.node);
        let by_age = old.map_or(0, |flush| flush.index.min(self.floor(SMALL_BYTES)));
        Floors {
            laggards: self.floor(budget.group).max(by_age),
            transfers: self.floor(SNAPSHOT_KEEP_FACTOR * budget.group),
        }
    }

    /// The lowest flushed index that is followed by at most `most` bytes of log; 0 if the whole log fits.
    fn floor(&self, most: u64) -> u64 {
        let mut bytes = 0;
        for flush in self.flushes.iter().rev() {
            bytes += flush.bytes;
            if bytes > most {
                return flush.index;
            }
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Budget = Budget { group: 96 << 20, node: 768 << 20 };

    /// Applies and flushes `mib` MiB of log. Returns the floor for laggards.
    fn flush(group: &mut Retention, node: &AtomicU64, durable: u64, mib: u64) -> u64 {
        let position = group.count(mib << 20, node);
        group.flush_begun(mib << 20, position);
        group.flush_ended(durable);
        group.floors(position, BUDGET).laggards
    }

    #[test]
    fn part_of_a_large_flush_is_kept_for_laggards() {
        let (mut group, node) = (Retention::default(), AtomicU64::new(0));
        // An entry for each MiB.
        let flushes = [(24, 24), (96, 72), (121, 25), (193, 72)];
        assert_eq!(flushes.map(|(durable, mib)| flush(&mut group, &node, durable, mib)), [0, 0, 48, 121]);
    }

    #[test]
    fn groups_share_the_budget_of_the_node() {
        let (mut groups, node) = ([(); 64].map(|()| Retention::default()), AtomicU64::new(0));
        for group in &mut groups {
            assert_eq!(flush(group, &node, 90, 90), 0);
        }
        let floors = groups.map(|group| group.floors(node.load(Ordering::Relaxed), BUDGET));
        assert_eq!(floors[..55], [Floors { laggards: 90, transfers: 0 }; 55]);
        assert_eq!(floors[55..], [Floors::default(); 9]);
    }

    #[test]
    fn an_old_log_is_flushed_and_truncated_unless_it_is_small() {
        for (mib, is_large) in [(1, false), (2, true)] {
            let (mut group, node) = (Retention::default(), AtomicU64::new(0));
            let position = group.count(mib << 20, &node);
            assert!(!group.is_flush_overdue(position + BUDGET.node, BUDGET));
            node.store(2 * BUDGET.node, Ordering::Relaxed);
            assert_eq!(group.is_flush_overdue(2 * BUDGET.node, BUDGET), is_large);
            assert_eq!(flush(&mut group, &node, 7, mib), if is_large { 7 } else { 0 });
            assert!(!group.is_flush_overdue(4 * BUDGET.node, BUDGET));
        }
    }
}
