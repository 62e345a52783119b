//! The number of jobs that could start now. The provisioner and Harvester count with it.

use crate::{Class, ClassId};
use moso_proto::JobState;
use std::collections::BTreeMap;

/// Counts ready jobs without those that wait for their task's limit on running jobs.
#[derive(Default)]
pub struct Startable {
    held: BTreeMap<ClassId, u64>,
}

impl Startable {
    pub(super) fn without<'a>(held: impl Iterator<Item = (&'a ClassId, &'a u64)>) -> Startable {
        let mut startable = Startable::default();
        held.for_each(|(class, jobs)| *startable.held.entry(*class).or_default() += jobs);
        startable
    }

    /// The ready jobs of a class that the limits of their tasks hold back.
    pub fn held_back(&self, id: ClassId) -> u64 {
        self.held.get(&id).copied().unwrap_or(0)
    }

    pub fn of(&self, id: ClassId, class: &Class) -> u64 {
        class.ready().saturating_sub(self.held_back(id))
    }

    /// The jobs of a class by state. Those that wait for their task's limit count as throttled.
    pub fn states(&self, id: ClassId, class: &Class) -> impl Iterator<Item = (JobState, u32)> {
        let (mut counts, held) = (class.counts, (class.ready() - self.of(id, class)) as u32);
        counts[JobState::Activated as usize] -= held;
        counts[JobState::Throttled as usize] += held;
        JobState::ALL.into_iter().map(move |state| (state, counts[state as usize])).filter(|(_, jobs)| *jobs > 0)
    }
}
