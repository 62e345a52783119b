//! The state of a workflow, which follows from its record and those of its steps.

use super::slices::{Slicing, Unsliced};
use super::{Outputs, Stop, WatchEnd, Workflow};
use crate::records::plan::Stage;
use crate::records::plan::feed::SourceState;
use crate::records::task::Task;
use moso_proto::step::Role;
use moso_proto::{JobState, TaskState};

/// A workflow with its steps, live or ended.
#[derive(Clone, Copy, Debug)]
pub struct Steps<'a> {
    pub workflow: &'a Workflow,
    pub build: Option<&'a Task>,
    pub work: &'a Task,
    pub merge: Option<&'a Task>,
    pub watch: Option<&'a Task>,
    pub close: Option<&'a Task>,
}

impl<'a> Steps<'a> {
    /// `None`: a step is missing, or has another role.
    pub(crate) fn find(workflow: &'a Workflow, task: impl Fn(u64) -> Option<&'a Task>) -> Option<Self> {
        let step = |role| match workflow.step(role) {
            Some(seq) => task(seq).filter(|step| step.role == Some(role)).map(Some),
            None => Some(None),
        };
        let (build, work, merge) = (step(Role::Build)?, step(Role::Work)??, step(Role::Merge)?);
        Some(Steps { workflow, build, work, merge, watch: step(Role::Watch)?, close: step(Role::Close)? })
    }

    /// In the order of [`Role::ALL`].
    pub fn iter(&self) -> impl Iterator<Item = &'a Task> + use<'a> {
        [self.build, Some(self.work), self.merge, self.watch, self.close].into_iter().flatten()
    }

    /// Whether the steps and their spare numbers follow each other, within the workflow's numbers.
    pub(crate) fn are_in_order(&self) -> bool {
        let mut steps = [Some(self.work), self.build, self.merge, self.watch, self.close].into_iter().flatten();
        let next = |next, step: &Task| (step.seq == next).then(|| step.first().saturating_add(1 << step.room));
        steps.try_fold(self.workflow.seq, next) == Some(self.workflow.end)
    }

    pub fn is_built(&self) -> bool {
        self.build.is_none_or(Task::has_succeeded)
    }

    /// Whether the work step has all the jobs that it gets, and they have ended.
    pub(crate) fn is_work_over(&self) -> bool {
        let grows = self.is_fed()
            || self.workflow.follows()
            || self.workflow.watches()
            || self.watch.is_some_and(Task::is_live);
        !self.build.is_some_and(Task::is_live) && !self.work.is_live() && !grows && !self.owes(self.work)
    }

    /// Whether the work must get no more jobs from a parent or a watch.
    pub(crate) fn gives_up(&self, has_expired: bool) -> bool {
        let unbuilt = !self.build.is_some_and(Task::is_live) && !self.is_built();
        let scouts_failed = self.work.feed().is_some() && self.work.stage() == Some(Stage::Stopped);
        unbuilt || scouts_failed || self.workflow.stop.is_some() || self.work.too_many_failed() || has_expired
    }

    /// Whether its source may add jobs without a retry.
    pub fn is_fed(&self) -> bool {
        self.work.source() == Some(SourceState::Open)
            && !self.gives_up(false)
            && self.workflow.parent.as_ref().is_none_or(|parent| parent.open)
    }

    /// Whether a watch was told to stop, and has looked once more since. True without a watch.
    pub fn has_seen_all(&self) -> bool {
        let watch = self.workflow.watch.as_ref().zip(self.watch);
        watch.is_none_or(|(watch, step)| watch.end == WatchEnd::Last && step.has_succeeded())
    }

    /// Whether the work has read all its input, and as many of its jobs have finished as needed.
    pub(crate) fn has_work_succeeded(&self) -> bool {
        self.work.jobs > 0 && self.work.has_succeeded() && self.has_all_input() && !self.must_remake(self.work)
    }

    fn has_all_input(&self) -> bool {
        let read = |parent: &super::Parent| parent.is_complete() && parent.batches.taken >= parent.seen.jobs;
        let is_listed = self.work.source().is_none_or(|source| source == SourceState::Complete);
        self.work.has_enough_input()
            || self.has_seen_all() && is_listed && self.workflow.parent.as_ref().is_none_or(read)
    }

    /// Whether the work has no jobs only because its input was empty. The task then fails through no fault of its own.
    pub(crate) fn had_nothing_to_read(&self) -> bool {
        self.work.jobs == 0 && self.is_built() && self.has_all_input()
    }

    /// Whether stale jobs keep a step from succeeding.
    fn must_remake(&self, step: &Task) -> bool {
        step.remake().is_some_and(|remake| !remake.stale.is_empty()) && (self.can_remake() || step.revised().is_some())
    }

    /// Whether the task stays live for stale jobs of this step.
    pub(crate) fn owes(&self, step: &Task) -> bool {
        step.revised().is_some_and(|revised| !revised.owed.is_empty())
            && self.workflow.stop != Some(Stop::Kill)
            && !self.workflow.is_full()
            && (step.role == Some(Role::Work) || step.role == Some(Role::Merge) && self.may_merge())
    }

    /// Whether the leader must now rerun the stale jobs of this step that have ended.
    pub(crate) fn may_remake(&self, step: &Task) -> bool {
        let is_held = self.workflow.held || step.is_paused() && step.is_live();
        self.owes(step) && !is_held && (step.role == Some(Role::Work) || self.is_work_over())
    }

    /// Whether its finished jobs can run again. Files in a catalogue cannot be replaced, and that is where the outputs
    /// of a task with a sealing step, or of a task from PanDA's API, are.
    pub fn can_remake(&self) -> bool {
        self.workflow.registration.is_none() && self.sealing().is_none() && self.workflow.note.is_empty()
    }

    /// The closing step, unless the task can change after it.
    fn sealing(&self) -> Option<&'a Task> {
        self.close.filter(|close| close.plan.as_ref().is_none_or(|plan| !plan.policy.leaves_open))
    }

    /// Whether its datasets are being closed, so that it can get no more jobs.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealing().is_some_and(|close| close.jobs > 0)
    }

    /// Finished jobs of a step whose outputs others may read. It never falls.
    pub fn readable(&self, step: &Task) -> u32 {
        let before =
            self.workflow.registration.as_ref().zip(step.role).and_then(|(all, role)| all.before.get(role as usize));
        self.registered(step).max(before.copied().unwrap_or(0))
    }

    /// Finished jobs of a step that the leader need not register.
    pub fn registered(&self, step: &Task) -> u32 {
        match (&self.workflow.registration, step.role) {
            (Some(registration), Some(role)) => registration.jobs.get(role as usize).copied().unwrap_or(0),
            _ => step.outputs(),
        }
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.iter().all(|step| self.registered(step) == step.outputs())
    }

    /// Finished jobs of the work step that no merge job reads yet.
    pub fn unmerged(&self) -> u32 {
        self.workflow.merge.as_ref().map_or(0, |merge| self.work.outputs().saturating_sub(merge.batches.taken))
    }

    /// Whether no job is live, and none will be added. Only the registration may be left.
    pub fn is_over(&self) -> bool {
        let waits_to_merge = self.unmerged() > 0 && !self.is_registered() && self.may_merge();
        let is_busy = self.iter().any(|step| step.is_live() || self.owes(step));
        self.is_work_over() && !is_busy && !waits_to_merge && self.unsliced().is_none()
    }

    pub(crate) fn may_merge(&self) -> bool {
        let is_enough = self.workflow.stop == Some(Stop::Finish) || self.has_work_succeeded();
        let wanted = self.workflow.merge.as_ref().is_some_and(|merge| merge.partial || is_enough);
        wanted && self.is_built() && self.workflow.stop != Some(Stop::Kill)
    }

    /// Whether the shard's leader must register outputs or close datasets.
    pub fn needs_registration(&self) -> bool {
        let registration = self.workflow.registration.as_ref();
        registration.is_some_and(|registration| !self.is_registered() || self.is_over() && !registration.closed)
    }

    /// Whether the shard's leader must bring input.
    pub fn needs_transfer(&self) -> bool {
        self.work.is_live() && self.work.awaits_input_from().is_some()
    }

    /// Whether the shard's leader has something to do outside the log.
    pub(crate) fn is_due(&self) -> bool {
        self.is_fed()
            || self.workflow.follows()
            || self.needs_registration()
            || self.needs_transfer()
            || self.iter().any(|step| self.owes(step))
            || self.unsliced().is_some()
    }

    pub fn has_ended(&self) -> bool {
        self.work.ended_ms > 0
    }

    pub fn has_succeeded(&self) -> bool {
        self.may_close() && self.close.is_none_or(|close| close.finished() > 0)
    }

    /// Whether all has succeeded but the closing step.
    pub(crate) fn may_close(&self) -> bool {
        let merged =
            self.unmerged() == 0 && self.merge.is_none_or(|merge| merge.has_succeeded() && !self.must_remake(merge));
        let is_refused =
            self.workflow.registration.as_ref().is_some_and(|registration| !registration.refused.is_empty());
        let registered = !self.needs_registration() && !is_refused;
        self.is_over() && self.is_built() && self.has_work_succeeded() && merged && registered
    }

    /// The step whose outputs are the task's.
    pub fn last(&self) -> &'a Task {
        self.merge.unwrap_or(self.work)
    }

    /// What a task that follows this one needs to know, without the time, which is in a row.
    pub fn outputs(&self) -> Outputs {
        let succeeded = self.has_ended().then(|| self.has_succeeded() && !self.lacks_input());
        Outputs { jobs: self.readable(self.last()), last_ms: 0, succeeded }
    }

    /// Whether its parent has ended without success, and has not written all that it needs.
    pub(crate) fn lacks_input(&self) -> bool {
        !self.work.has_enough_input()
            && self.workflow.parent.as_ref().is_some_and(|parent| parent.seen.succeeded == Some(false))
    }

    pub fn state(&self) -> TaskState {
        if !self.has_ended() {
            return self.live_state();
        }
        let failed = self.iter().any(|step| step.counts[JobState::Failed as usize] > 0);
        let is_whole = !self.work.is_incomplete();
        let is_like_plain = self.work.plan.as_ref().is_some_and(|plan| plan.policy.ends_like_plain);
        match self.work.finished() {
            finished if finished == self.work.needed() && is_whole && self.has_succeeded() && !self.lacks_input() => {
                TaskState::Done
            }
            _ if self.workflow.stop == Some(Stop::Kill) && !is_like_plain => TaskState::Aborted,
            1.. => TaskState::Finished,
            0 if failed || self.work.jobs == 0 && self.workflow.stop.is_none() => TaskState::Failed,
            0 => TaskState::Aborted,
        }
    }

    fn live_state(&self) -> TaskState {
        if self.workflow.held && self.iter().all(|step| step.counts[JobState::Activated as usize] == 0) {
            return TaskState::Paused;
        }
        match self.iter().find(|step| step.is_live()) {
            Some(step) if step.role > Some(Role::Work) && step.state() == TaskState::Ready => TaskState::Running,
            Some(step) => step.state(),
            None if self.workflow.follows() && (self.work.jobs == 0 || self.lacks_input()) => TaskState::Pending,
            None if self.is_fed() && self.work.jobs == 0 => TaskState::Pending,
            None => TaskState::Running,
        }
    }
}

impl Task {
    /// `None`: its jobs do not read slices.
    pub fn slicing(&self) -> Option<&Slicing> {
        self.plan.as_ref()?.progress.slicing.as_deref()
    }

    /// Whether retried jobs wait until the leader has checked their [groups](super::groups).
    pub(crate) fn awaits_regrouping(&self) -> bool {
        self.is_live()
            && self.plan.as_ref().is_some_and(|plan| plan.progress.has_groups && plan.progress.stage == Stage::Blocked)
    }

    /// See [`Slicing::has_enough`].
    pub fn has_enough_input(&self) -> bool {
        self.slicing().is_some_and(|slicing| slicing.has_enough) || self.source() == Some(SourceState::Enough)
    }

    pub(crate) fn source(&self) -> Option<SourceState> {
        self.feed().map(|feed| feed.source)
    }
}

impl Steps<'_> {
    /// What the leader must slice now. Merging begins after the work, so at most one step is due.
    pub fn unsliced(&self) -> Option<Unsliced> {
        let (step, parent, outputs, is_last) = match self.workflow.parent.as_ref().filter(|parent| parent.open) {
            Some(parent) => (self.work, Some(parent.task), parent.seen.jobs, parent.is_complete()),
            None => (self.merge?, None, self.work.outputs(), true),
        };
        let (role, slicing) = (step.role?, step.slicing()?);
        let may_begin = parent.is_some() || self.is_work_over() && self.may_merge() && self.is_registered();
        let done = if is_last { slicing.next.output } else { slicing.examined };
        let regroups = step.awaits_regrouping();
        let unsliced = Unsliced { role, parent, from: slicing.next, outputs, is_last, jobs: step.jobs, regroups };
        (may_begin && (regroups || done < outputs && step.spare() > 0)).then_some(unsliced)
    }
}
