//! The number of jobs that could start now. The status, the alarms, the provisioner and Harvester all count with it.

use crate::{Class, ClassId, Machine};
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

    pub fn of(&self, id: ClassId, class: &Class) -> u64 {
        class.ready().saturating_sub(self.held.get(&id).copied().unwrap_or(0))
    }

    /// The jobs of a class by state. Those that wait for their task's limit count as throttled.
    pub fn states(&self, id: ClassId, class: &Class) -> impl Iterator<Item = (JobState, u32)> {
        let (mut counts, held) = (class.counts, (class.ready() - self.of(id, class)) as u32);
        counts[JobState::Activated as usize] -= held;
        counts[JobState::Throttled as usize] += held;
        JobState::ALL.into_iter().map(move |state| (state, counts[state as usize])).filter(|(_, jobs)| *jobs > 0)
    }

    /// Has only the queues with such jobs.
    pub fn by_queue(&self, machine: &Machine) -> BTreeMap<u32, u64> {
        let mut sum = BTreeMap::new();
        for (id, class) in machine.classes().iter() {
            if let jobs @ 1.. = self.of(id, class) {
                *sum.entry(class.key.queue).or_default() += jobs;
            }
        }
        sum
    }
}
