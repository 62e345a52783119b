//! The classes and waits that follow from [where a task's input is](crate::records::near).

use super::Task;
use crate::records::class::{ClassId, ClassKey};
use crate::records::job::ClassKeyRef;
use crate::records::near::{Near, Run, Transfer};
use crate::records::plan::Plan;
use std::ops::Range;

/// Maximum number of jobs that start before all of a task's input has arrived. Each needs a record for that.
pub(crate) const EARLY_JOBS_MAX: u32 = 100_000;

impl Task {
    /// `None`: no job prefers a storage.
    pub fn near(&self) -> Option<&Near> {
        self.plan.as_ref()?.progress.near.as_deref()
    }

    pub(crate) fn near_mut(&mut self) -> Option<&mut Near> {
        self.plan.as_mut()?.progress.near.as_deref_mut()
    }

    pub(crate) fn set_near(&mut self, near: Near) {
        let open = || Box::new(Plan::open());
        self.plan.get_or_insert_with(open).progress.near = Some(Box::new(near));
    }

    /// The classes of the groups, from group 0 on. The task holds a reference to each.
    pub fn classes(&self) -> impl Iterator<Item = ClassId> {
        let groups = self.near().into_iter().flat_map(|near| &near.groups);
        std::iter::once(self.class).chain(groups.map(|group| ClassId(group.class)))
    }

    /// The group of the job at this position.
    pub fn group_at(&self, position: u32) -> usize {
        self.near().map_or(0, |near| near.group_at(position).0)
    }

    /// The class of the array job at this position, while it has no record.
    pub fn class_at(&self, position: u32) -> ClassId {
        match (self.near(), self.group_at(position)) {
            (Some(near), group @ 1..) => ClassId(near.groups[group - 1].class),
            _ => self.class,
        }
    }

    /// The key of an array job that never had a record, given that of the task.
    pub fn key_at(&self, position: u32, key: &ClassKeyRef) -> ClassKeyRef {
        match self.near().map_or("", |near| near.storages_at(position)) {
            "" => key.clone(),
            near => ClassKey { near: near.into(), ..ClassKey::clone(key) }.into(),
        }
    }

    /// The array jobs without a record from this position on, as ranges with their groups.
    pub fn rest_from(&self, position: u32) -> impl Iterator<Item = (usize, Range<u32>)> {
        let later = &self.rest[self.rest.partition_point(|&(_, end)| end <= position)..];
        later.iter().flat_map(move |&(start, end)| {
            let mut start = start.max(position);
            std::iter::from_fn(move || {
                let (group, next) = self.near().map_or((0, end), |near| near.group_at(start));
                let range = start..next.min(end);
                start = range.end;
                (!range.is_empty()).then_some((group, range))
            })
        })
    }

    /// The class of each group, from group 0 on, with its number of array jobs without a record.
    pub fn rest_by_class(&self) -> Vec<(ClassId, u32)> {
        let mut counts: Vec<(ClassId, u32)> = self.classes().map(|class| (class, 0)).collect();
        self.rest_from(0).for_each(|(group, jobs)| counts[group].1 += jobs.end - jobs.start);
        counts
    }

    /// The task's groups with further ones, for the jobs from `start` on. They have no classes yet.
    pub(crate) fn near_with(&self, start: u32, runs: &[Run]) -> Near {
        let old = self.near().cloned().unwrap_or_default();
        let build = |keeps_all: bool| {
            let mut near = Near { transfer: old.transfer.clone(), ..Near::default() };
            let mut fits = true;
            for &(first, end, group) in &old.ranges {
                if keeps_all || self.rest_from(first).next().is_some_and(|(_, jobs)| jobs.start < end) {
                    near.push(first..end, &old.groups[usize::from(group) - 1].storages);
                }
            }
            let mut first = start;
            for (jobs, storages) in runs {
                let end = first.saturating_add(*jobs).min(self.jobs);
                fits &= near.push(first..end, storages);
                first = end;
            }
            (near, fits)
        };
        match build(true) {
            (near, true) => near,
            // A task can grow for years. Jobs with a record have their class already.
            _ => build(false).0,
        }
    }

    pub fn transfer(&self) -> Option<&Transfer> {
        self.near()?.transfer.as_ref()
    }

    pub(crate) fn transfer_mut(&mut self) -> Option<&mut Transfer> {
        self.near_mut()?.transfer.as_mut()
    }

    /// Whether the job at this position cannot run, because input is on its way.
    pub fn awaits_input(&self, position: u32) -> bool {
        let is_for_it = || position >= EARLY_JOBS_MAX || self.transfer().is_some_and(|all| all.is_for(position));
        self.awaits_input_from().is_some_and(|first| position >= first && is_for_it())
    }

    /// The position of the first such job.
    pub fn awaits_input_from(&self) -> Option<u32> {
        self.transfer()?.waits_from.map(|position| position.min(EARLY_JOBS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::command::Submit;
    use moso_proto::pool::NEAR_RANGES_MAX;

    fn array(jobs: u32) -> Task {
        Task::new(1, &Submit { array: jobs, ..Submit::default() }, ClassId(0), Default::default(), 0, 0)
    }

    #[test]
    fn a_task_that_keeps_growing_forgets_only_the_ranges_whose_jobs_have_records() {
        let ranges = NEAR_RANGES_MAX as u32;
        let mut task = array(ranges + 2);
        let runs: Vec<Run> = (0..ranges).map(|at| (1, ["A", "B"][at as usize % 2].into())).collect();
        task.set_near(task.near_with(0, &runs));
        let more = [(1, "C".into()), (1, "D".into())];
        assert_eq!(task.near_with(ranges, &more).storages_at(ranges), "");
        assert!(task.take_unmade(0) && task.take_unmade(2));
        let near = task.near_with(ranges, &more);
        assert_eq!([0, 1, 4, ranges, ranges + 1].map(|at| near.storages_at(at)), ["", "B", "A", "C", "D"]);
        assert!(near.is_sound(task.jobs));
    }
}
