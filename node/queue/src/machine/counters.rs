//! The shard's further counters, and what a restore means for its numbers.

use super::Machine;
use crate::base::limits::SEQ_MAX;
use crate::base::restore::skipped_at;
use crate::machine::tables::{Counters, QueueUse, Usage};
use crate::meta::limits::{DAY_MS, OBJECTS_MAX};
use crate::records::effect::Effects;
use crate::records::rows::Row;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Machine {
    pub(super) fn counters(&self) -> Counters {
        self.counters.get(&()).cloned().unwrap_or_default()
    }

    pub(super) fn change_counters(&mut self, change: impl FnOnce(&mut Counters)) {
        let mut counters = self.counters();
        change(&mut counters);
        self.counters.insert(counters);
    }

    pub(super) fn change_usage(&mut self, owner: &Arc<str>, change: impl FnOnce(&mut Usage)) {
        let unused = Usage { owner: owner.clone(), ..Usage::default() };
        let mut usage = self.usage.remove(owner).unwrap_or_else(|| unused.clone());
        change(&mut usage);
        if usage != unused {
            self.usage.insert(usage);
        }
    }

    /// Notes that a task of this queue ends today, or that a job is moved there.
    pub(super) fn note_use(&mut self, queue: u32) {
        let used = QueueUse { queue, day: (self.now_ms / DAY_MS) as u32 };
        if !self.level.notes_queue_use() || self.queue_use.get(&queue) == Some(&used) {
            return;
        }
        self.queue_use.insert(used);
        if self.queue_use.len() > OBJECTS_MAX {
            let oldest = self.queue_use.values().min_by_key(|used| used.day).map_or(0, |used| used.queue);
            self.queue_use.remove(&oldest);
        }
    }

    /// The queues and pools that have live jobs or tasks, or a task that ended on the day of `since_ms` or later.
    pub fn queues_in_use(&self, since_ms: u64) -> BTreeSet<u32> {
        let recent = self.queue_use.values().filter(|used| u64::from(used.day) >= since_ms / DAY_MS);
        let live = self.classes.iter().map(|(_, class)| class.key.queue);
        recent.map(|used| used.queue).chain(live).collect()
    }

    /// Marks a state that was loaded from a backup, and returns the rows to write. Each node restores by itself and at
    /// another time, so only the first entry afterwards can decide which numbers to skip.
    pub fn mark_restored(&mut self) -> Vec<Row> {
        let mut effects = Effects::default();
        self.change_counters(|counters| counters.restored = true);
        self.counters.take_marks(&mut effects);
        // The shards were copied at different moments, so they may disagree about their homes.
        self.home.remove(&());
        self.home.take_marks(&mut effects);
        self.drop_claims(moso_proto::homes::Range::ALL, &mut effects);
        effects.rows
    }

    /// Skips the numbers that were given out after the backup, by its cluster or by an earlier restore.
    #[inline]
    pub(super) fn skip_if_restored(&mut self, time_ms: u64) {
        if self.counters.get(&()).is_some_and(|counters| counters.restored) {
            self.next_seq += skipped_at(SEQ_MAX.saturating_sub(self.next_seq), self.now_ms, time_ms);
            self.change_counters(|counters| counters.restored = false);
        }
    }
}
