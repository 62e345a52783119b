//! Enforces a task's limit on running jobs.
//!
//! The index gets only as many of the task's jobs as may start, so that workers are not woken for the others. Each class
//! of the task gets that many, because the workers for one class may be absent. The count is checked again when a job is
//! claimed. It is exact, because a task lives in one shard, and a new leader applies all entries before it grants leases.

use crate::dispatch::ready::Popped;
use crate::machine::Machine;
use crate::records::class::ClassId;
use crate::records::task::Task;
use moso_proto::JobState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// Maximum jobs of one class in the index, and maximum ready records that are examined to find them. Both bound the work
/// after each entry that concerns the task.
const OFFERED_MAX: usize = 256;
const EXAMINED_MAX: usize = crate::base::limits::SUBMISSION_JOBS_MAX;

#[derive(Default)]
pub(super) struct Throttle {
    /// The jobs in the index.
    offered: BTreeMap<u64, Popped>,
    /// The jobs whose lease is proposed but not applied.
    claimed: BTreeSet<u64>,
    /// Kept until the task changes, because counting visits all its ready jobs.
    held: OnceLock<BTreeMap<ClassId, u64>>,
}

impl Throttle {
    fn free(&self, task: &Task) -> usize {
        (task.max_running().saturating_sub(task.running()) as usize).saturating_sub(self.claimed.len())
    }

    /// Whether a job that was taken from the index may start.
    pub fn claim(&mut self, task: &Task, seq: u64) -> bool {
        self.offered.remove(&seq);
        self.free(task) > 0 && self.claimed.insert(seq)
    }

    /// Forgets a job whose lease was applied.
    pub fn leased(&mut self, seq: u64) {
        self.claimed.remove(&seq);
    }

    pub fn index_replaced(&mut self) {
        self.offered.clear();
    }

    /// The number of ready jobs in each class that exceed the limit.
    pub fn held(&self, machine: &Machine, task: &Task) -> &BTreeMap<ClassId, u64> {
        self.held.get_or_init(|| {
            let mut ready = BTreeMap::<_, u64>::new();
            super::ready_records(machine, task).for_each(|job| *ready.entry(job.class).or_default() += 1);
            for (_, positions) in task.rest_from(0).take_while(|_| task.rest_state == JobState::Activated) {
                *ready.entry(task.class_at(positions.start)).or_default() += positions.len() as u64;
            }
            // Rounding up gives each class a part, because the workers for the others may be absent.
            let (all, free) = (ready.values().sum::<u64>(), self.free(task) as u64);
            ready.values_mut().for_each(|jobs| *jobs -= (*jobs * free.min(all)).div_ceil(all));
            ready
        })
    }

    /// The jobs to add to the index, after the task or some of its jobs have changed.
    pub fn offer(&mut self, machine: &Machine, task: &Task) -> Vec<Popped> {
        self.held.take();
        let is_unmade = |seq| task.position(seq).is_some_and(|position| task.is_unmade(position));
        self.claimed.retain(|&seq| match machine.job(seq) {
            Some(job) => job.state == JobState::Activated,
            None => task.rest_state == JobState::Activated && is_unmade(seq),
        });
        self.offered.retain(|_, job| super::is_ready(machine, job));
        let max = self.free(task).min(OFFERED_MAX);
        let (mut counts, mut new) = (BTreeMap::<(ClassId, i32), usize>::new(), Vec::new());
        if max == 0 {
            return new;
        }
        self.offered.values().for_each(|job| *counts.entry((job.class, job.priority)).or_default() += 1);
        // Returns whether the job's class can take more.
        let mut add = |job: Popped| {
            let count = counts.entry((job.class, job.priority)).or_default();
            if *count < max && !self.claimed.contains(&job.seq) && self.offered.insert(job.seq, job).is_none() {
                *count += 1;
                new.push(job);
            }
            *count < max
        };
        for job in super::ready_records(machine, task).take(EXAMINED_MAX) {
            add(Popped::new(job.seq, job.class, job.priority));
        }
        for (_, mut positions) in task.rest_from(0).take_while(|_| task.rest_state == JobState::Activated) {
            positions.all(|position| add(super::unmade(task, position)));
        }
        new
    }
}
