//! What the counts of a class by state do not tell: how many of its jobs are retrying, which of them belong to another
//! queue too, and since when they have been ready. None of this is stored, because loading counts it again.

use crate::records::class::ClassId;
use crate::records::job::Job;
use crate::records::task::Task;
use moso_proto::{JobStage, JobState};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Jobs that become ready within this time share an entry, so that a large backlog needs few.
const GRAIN_MS: u64 = 1_000;

/// Whoever changes the state, class, `home` or `changed_ms` of a job must `remove` it before and
/// `add` it afterwards.
#[derive(Debug, Default, PartialEq)]
pub struct Tallies {
    retrying: BTreeMap<ClassId, u32>,
    /// The jobs that have a [`Job::home`], by that queue.
    away: BTreeMap<(u32, ClassId, JobStage), u32>,
    /// By the time since which they have been ready: jobs, and arrays that have ready jobs without a record.
    ready: BTreeMap<(ClassId, u64), u32>,
    /// The keys that each array has in `ready`.
    arrays: BTreeMap<u64, Vec<(ClassId, u64)>>,
}

fn count<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K, adds: bool) {
    match counts.entry(key) {
        entry if adds => *entry.or_default() += 1,
        Entry::Occupied(entry) if *entry.get() == 1 => drop(entry.remove()),
        Entry::Occupied(entry) => *entry.into_mut() -= 1,
        Entry::Vacant(_) => debug_assert!(false, "only what was counted is removed"),
    }
}

impl Tallies {
    #[inline]
    pub(crate) fn add(&mut self, job: &Job) {
        self.count(job, true);
    }

    #[inline]
    pub(crate) fn remove(&mut self, job: &Job) {
        self.count(job, false);
    }

    /// Changes a job, and counts it anew.
    #[inline]
    pub(crate) fn change<T>(&mut self, job: &mut Job, change: impl FnOnce(&mut Job) -> T) -> T {
        self.remove(job);
        let result = change(job);
        self.add(job);
        result
    }

    #[inline]
    fn count(&mut self, job: &Job, adds: bool) {
        let stage = JobStage::of(job.state, job.attempt);
        if stage == JobStage::Ready {
            count(&mut self.ready, (job.class, job.changed_ms / GRAIN_MS), adds);
        } else if stage == JobStage::Retrying {
            count(&mut self.retrying, job.class, adds);
        }
        if job.home != 0 {
            count(&mut self.away, (job.home, job.class, stage), adds);
        }
    }

    /// Notes since when the jobs without a record of an array have been ready. `None`: the array has ended.
    pub(crate) fn update_array(&mut self, seq: u64, task: Option<&Task>) {
        let mut keys = Vec::new();
        if let Some(task) = task.filter(|task| task.rest_state == JobState::Activated && !task.rest.is_empty()) {
            let classes = task.rest_by_class().into_iter().filter(|(_, jobs)| *jobs > 0);
            keys.extend(classes.map(|(class, _)| (class, task.rest_since_ms() / GRAIN_MS)));
        }
        if self.arrays.get(&seq).map_or(&[][..], Vec::as_slice) == keys {
            return;
        }
        keys.iter().for_each(|&key| count(&mut self.ready, key, true));
        let old = if keys.is_empty() { self.arrays.remove(&seq) } else { self.arrays.insert(seq, keys) };
        old.into_iter().flatten().for_each(|key| count(&mut self.ready, key, false));
    }

    pub fn retrying(&self, class: ClassId) -> u32 {
        self.retrying.get(&class).copied().unwrap_or(0)
    }

    /// The numbers of jobs that have this queue as their [`Job::home`].
    pub fn away_from(&self, home: u32) -> impl Iterator<Item = (ClassId, JobStage, u32)> {
        let all = self.away.range((home, ClassId(0), JobStage::ALL[0])..);
        all.take_while(move |(key, _)| key.0 == home).map(|(&(_, class, stage), &jobs)| (class, stage, jobs))
    }

    /// Since when the oldest ready job of a class has been ready, rounded down to a second.
    pub fn ready_since_ms(&self, class: ClassId) -> Option<u64> {
        self.ready.range((class, 0)..=(class, u64::MAX)).next().map(|((_, since), _)| since * GRAIN_MS)
    }

    pub fn memory_bytes(&self) -> usize {
        (self.retrying.len() + self.away.len() + self.ready.len()) * 40 + self.arrays.len() * 128
    }
}
