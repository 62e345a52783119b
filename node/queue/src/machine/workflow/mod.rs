//! Leads a workflow through its steps. Whatever changes a step [touches](Machine::touch) its task, and after the
//! command the workflow draws all consequences at once.

mod act;
mod dropped;
mod end;
mod feed;
mod groups;
mod remake;
mod revise;
mod slices;
mod submit;
mod watch;

use super::Machine;
use crate::base::codec::encode_value;
use crate::base::error::Refusal;
use crate::base::limits::LIVE_JOBS_MAX;
use crate::records::command::{Reply, Update};
use crate::records::effect::Effects;
use crate::records::job::{Reason, Report};
use crate::records::plan::Stage;
use crate::records::plan::feed::SourceState;
use crate::records::rows::{self, Row};
use crate::records::setting::TaskSetting;
use crate::records::task::Task;
use crate::records::workflow::{Outputs, Registration, Reopened, Steps, Stop, Workflow};
use moso_proto::step::Role;
use moso_proto::{Code, JobState};
use std::borrow::Cow;
use std::sync::Arc;

impl Machine {
    /// The live workflow that has this number of a task, step or job.
    pub fn workflow_of(&self, seq: u64) -> Option<&Workflow> {
        self.workflows.range(..=seq).next_back().map(|(_, workflow)| workflow).filter(|workflow| seq < workflow.end)
    }

    /// Like [`workflow_of`](Self::workflow_of), with its steps.
    pub fn steps(&self, seq: u64) -> Option<Steps<'_>> {
        Steps::find(self.workflow_of(seq)?, |seq| self.tasks.whole(seq))
    }

    /// The number by which users know the task of this record.
    pub fn number_of(&self, task: &Task) -> u64 {
        task.role.and_then(|_| self.workflow_of(task.seq)).map_or(task.seq, |workflow| workflow.seq)
    }

    /// The record of a live plain task, or those of a workflow's steps, by number.
    pub fn records_of(&self, task: u64) -> impl Iterator<Item = Cow<'_, Task>> {
        let end = self.workflows.get(&task).map_or(task.saturating_add(1), |workflow| workflow.end);
        self.tasks.range(task..end).filter(move |record| self.number_of(record) == task)
    }

    /// Numbers of an owner's live workflows below this one, the newest first. The empty owner stands for all.
    pub fn workflows_below(&self, owner: &str, below: u64) -> Box<dyn Iterator<Item = u64> + '_> {
        if owner.is_empty() {
            return Box::new(self.workflows.range(..below).rev().map(|(&seq, _)| seq));
        }
        let owner: Arc<str> = owner.into();
        Box::new(self.by_owner.range((owner.clone(), 0)..(owner, below)).rev().map(|&(_, seq)| seq))
    }

    /// The workflows for which the leader has something to do: follow a parent, bring input, register or remake outputs.
    pub fn due_workflows(&self) -> impl Iterator<Item = Steps<'_>> {
        self.due_workflows.iter().filter_map(|&seq| self.steps(seq))
    }

    /// The workflows whose downstream tasks the leader must resume.
    pub fn reopened(&self) -> impl Iterator<Item = Reopened> {
        self.reopened.values().copied()
    }

    /// Whether the leader has anything to do for workflows or notifications.
    pub fn has_effects_due(&self) -> bool {
        !self.due_workflows.is_empty() || !self.due_notices.is_empty() || !self.reopened.is_empty()
    }

    /// Notes that a task or step has changed, for [`follow_up`](Self::follow_up).
    #[inline]
    pub(super) fn touch(&mut self, seq: u64) {
        if !self.workflows.is_empty() || !self.notices.is_empty() {
            self.touched.insert(self.workflow_of(seq).map_or(seq, |workflow| workflow.seq));
        }
    }

    /// Advances the workflows that the last command has touched, and notes what there is to tell about tasks.
    #[inline]
    pub(super) fn follow_up(&mut self, effects: &mut Effects) {
        while let Some(seq) = self.touched.pop_first() {
            if self.workflows.contains_key(&seq) {
                self.advance_workflow(seq, effects);
            }
            self.note_pause(seq, effects);
        }
    }

    pub(super) fn live_steps(&self, seq: u64) -> Steps<'_> {
        self.steps(seq).expect("a live workflow has its steps")
    }

    fn advance_workflow(&mut self, seq: u64, effects: &mut Effects) {
        self.end_rebuild(seq, effects);
        self.start_work(seq, effects);
        self.follow_parent(seq, effects);
        self.look_again(seq, effects);
        self.start_merge(seq, effects);
        self.start_close(seq, effects);
        let steps = self.live_steps(seq);
        let is_closed = steps.workflow.registration.as_ref().is_some_and(|registration| registration.closed);
        if is_closed && !(steps.is_over() && steps.is_registered()) {
            self.edit_registration(seq, |registration| registration.closed = false);
        }
        let steps = self.live_steps(seq);
        // A kill must end a task whose catalogue refuses its outputs.
        let is_stuck = steps.workflow.registration.as_ref().is_some_and(|registration| !registration.error.is_empty());
        if steps.is_over() && (!steps.needs_registration() || is_stuck && steps.workflow.stop == Some(Stop::Kill)) {
            return self.end_workflow(seq, effects);
        }
        self.index_due(seq);
    }

    pub(super) fn index_due(&mut self, seq: u64) {
        match self.steps(seq).is_some_and(|steps| steps.is_due()) {
            true => self.due_workflows.insert(seq),
            false => self.due_workflows.remove(&seq),
        };
    }

    /// Lets the work run once the build has finished, or closes it.
    fn start_work(&mut self, seq: u64, effects: &mut Effects) {
        let steps = self.live_steps(seq);
        if steps.work.stage() == Some(Stage::Blocked) && !steps.build.is_some_and(Task::is_live) {
            self.unblock(seq, steps.is_built(), effects);
        }
    }

    /// Adds work for the parent's new outputs.
    fn follow_parent(&mut self, seq: u64, effects: &mut Effects) {
        let steps = self.live_steps(seq);
        let Some(mut parent) = steps.workflow.parent.clone().filter(|parent| parent.open) else { return };
        let work = steps.work;
        let gives_up = steps.gives_up(self.has_expired(steps.work)) || parent.is_set_back;
        let is_last = parent.is_complete();
        let spare = if gives_up { 0 } else { self.spare(work) };
        let has_read_all = is_last && parent.batches.taken >= parent.seen.jobs;
        let (jobs, has_all_jobs) = match work.slicing() {
            _ if work.source() == Some(SourceState::Complete) => (0, has_read_all),
            _ if let Some(source) = work.source() => (0, source != SourceState::Open),
            Some(slicing) => (0, slicing.has_enough || is_last && steps.unsliced().is_none()),
            None => (parent.batches.take(work.jobs, parent.seen.jobs, is_last, spare), is_last),
        };
        parent.open = !has_all_jobs && !gives_up;
        if parent.open {
            // The parent has been retried or extended.
            self.reopen_source(seq, SourceState::Complete);
        }
        if jobs > 0 || !parent.open {
            self.workflows.edit(&seq).expect("just looked at").parent = Some(parent);
        }
        if jobs > 0 {
            self.add_batches(seq, jobs, effects);
        }
    }

    /// Adds merge jobs for what the work has written, once it is over.
    fn start_merge(&mut self, seq: u64, effects: &mut Effects) {
        let steps = self.live_steps(seq);
        let (Some(step), Some(merge)) = (steps.merge, &steps.workflow.merge) else { return };
        let may_merge = steps.may_merge();
        if !steps.is_work_over() || may_merge && !steps.is_registered() {
            return;
        }
        let (mut merge, finished, blocked) =
            (merge.clone(), steps.work.outputs(), step.stage() == Some(Stage::Blocked));
        let jobs = match merge.batches.size {
            _ if !may_merge || step.slicing().is_some() => 0,
            // A job that reads everything and has not begun can read the new outputs too.
            0 if step.is_live() && blocked => {
                merge.batches.taken = finished;
                0
            }
            0 if step.is_live() || steps.owes(step) => 0,
            _ => merge.batches.take(step.jobs, finished, true, self.spare(step)),
        };
        let (awaits_groups, step) = (may_merge && step.awaits_regrouping(), step.seq);
        if steps.workflow.merge.as_ref() != Some(&merge) {
            self.workflows.edit(&seq).expect("just looked at").merge = Some(merge);
        }
        if blocked && !awaits_groups {
            self.unblock(step, may_merge, effects);
        }
        if jobs > 0 {
            self.add_batches(step, jobs, effects);
        }
    }

    /// Adds the closing job once all else has succeeded.
    fn start_close(&mut self, seq: u64, effects: &mut Effects) {
        let steps = self.live_steps(seq);
        let is_due = |close: &&Task| close.jobs == 0 && steps.workflow.stop != Some(Stop::Kill) && steps.may_close();
        if let Some(close) = steps.close.filter(is_due) {
            self.grow(close.seq, 1, false, effects);
        }
    }

    /// Adds jobs that no user has asked for: they neither end a pause nor forgive failures. Returns the first one's number.
    pub(super) fn add_batches(&mut self, seq: u64, jobs: u32, effects: &mut Effects) -> u64 {
        if !self.live_steps(seq).is_built() {
            self.block(seq);
        }
        let first = self.grow(seq, jobs, false, effects);
        // Failures pause a step only while it has live jobs. It has no goal, so no job ends here.
        self.weigh(seq, &mut Vec::new(), effects);
        first
    }

    fn spare(&self, step: &Task) -> u32 {
        u64::from(step.spare()).min(LIVE_JOBS_MAX.saturating_sub(self.live())) as u32
    }

    /// Lets the jobs of a blocked step run, or closes them. It then stays blocked, for a retry.
    fn unblock(&mut self, seq: u64, may_run: bool, effects: &mut Effects) {
        if may_run {
            self.tasks.edit(seq).and_then(|step| step.plan.as_mut()).expect("a step has a plan").progress.stage =
                Stage::After;
            return self.open(seq, effects);
        }
        if self.tasks.live(seq).is_live() {
            self.end_rest(seq, JobState::Closed, 0, effects);
            for job in self.unleased(seq) {
                self.end_job(job, JobState::Closed, Reason::StepFailed, Report::default(), effects);
            }
        }
    }

    /// Prepares a workflow for jobs that a user brings back or adds to this step: they wait for the earlier steps.
    pub(super) fn revive_step(&mut self, seq: u64) {
        let Some(steps) = self.steps(seq) else { return };
        let step = self.tasks.live(seq);
        let waits = match step.role {
            Some(Role::Work) => !steps.is_built(),
            Some(Role::Merge) => true,
            _ => false,
        };
        if step.is_live() {
            return;
        }
        self.tasks.edit(seq).expect("just looked at").resume("run again by hand");
        if waits {
            self.block(seq);
        }
    }

    /// Lets the next jobs of a step wait for the earlier steps, unless some of its jobs are live and so have begun.
    fn block(&mut self, seq: u64) {
        let Some(step) = self.tasks.edit_if(seq, |step| !step.is_live()) else { return };
        self.task_bytes -= step.memory_bytes();
        if let Some(plan) = step.plan.as_mut().filter(|plan| plan.progress.stage != Stage::Blocked) {
            (plan.progress.stage, plan.policy.scouts, plan.progress.samples) = (Stage::Blocked, 0, Vec::new());
        }
        self.task_bytes += step.memory_bytes();
    }

    /// Lets a workflow go on after a retry or an extension, although it was stopped or had read all of its parent.
    pub(super) fn resume_workflow(&mut self, seq: u64) {
        let Some(seq) = self.workflow_of(seq).map(|workflow| workflow.seq) else { return };
        let workflow = self.workflows.edit(&seq).expect("just looked at");
        workflow.stop = None;
        workflow.watch.iter_mut().for_each(|watch| watch.open = true);
        if let Some(parent) = &mut workflow.parent {
            (parent.open, parent.seen.succeeded) = (true, None);
        }
        self.reopen_source(seq, SourceState::Incomplete);
        self.touch(seq);
    }

    /// Whether a later attempt of this step's jobs may read other outputs than an earlier one: more if each job reads
    /// all, and fewer if its group is divided.
    pub(super) fn may_read_others(&self, step: u64) -> bool {
        let merge = self.workflow_of(step).and_then(|workflow| workflow.merge.as_ref());
        merge.is_some_and(|merge| merge.seq == step && merge.batches.size == 0)
            || self.tasks.live(step).plan.as_ref().is_some_and(|plan| plan.progress.has_groups)
    }

    fn edit_registration(&mut self, seq: u64, edit: impl FnOnce(&mut Registration)) {
        self.workflows.edit(&seq).and_then(|workflow| workflow.registration.as_mut()).map(edit);
    }

    fn see_parent(&mut self, task: u64, seen: Option<Outputs>) {
        let parent = self.workflows.edit(&task).and_then(|workflow| workflow.parent.as_mut());
        match (parent.filter(|parent| parent.open), seen) {
            (Some(parent), None) => parent.is_set_back = true,
            // A former leader's news may come late.
            (Some(parent), Some(seen)) if seen.jobs >= parent.seen.jobs => parent.seen = seen,
            _ => {}
        }
        self.touch(task);
    }

    pub(super) fn update(&mut self, update: Update, effects: &mut Effects) -> Reply {
        self.level.raise_for_steps();
        match update {
            // This has no round, so the parent may have been reopened since it was read.
            Update::Parent { seen: Some(Outputs { succeeded: Some(_), .. }), .. }
                if self.level.fences_parent_ends() => {}
            Update::Parent { task, seen } => self.see_parent(task, seen),
            Update::ParentEnded { round, task, seen } if round == self.rounds => self.see_parent_end(task, seen, false),
            Update::ParentEndedIncomplete { round, task, seen } if round == self.rounds => {
                self.see_parent_end(task, seen, true)
            }
            // The leader reads the parent again.
            Update::ParentEnded { .. } | Update::ParentEndedIncomplete { .. } => {}
            Update::Registered { task, jobs, closed, error, refused } if self.workflows.contains_key(&task) => {
                let (workflow, mut finished) = (&self.workflows[&task], [0; 3]);
                for (&role, finished) in Role::ALL.iter().zip(&mut finished) {
                    *finished = workflow.step(role).map_or(0, |step| self.tasks.live(step).finished());
                }
                self.edit_registration(task, |registration| {
                    let new = jobs.into_iter().zip(finished).map(|(jobs, finished)| jobs.min(finished));
                    registration.jobs.iter_mut().zip(new).for_each(|(known, new)| *known = new.max(*known));
                    (registration.closed, registration.error) = (closed && jobs == finished, error);
                    if registration.refused.is_empty() {
                        registration.refused = refused;
                    }
                });
                self.touch(task);
            }
            Update::Registered { .. } => {}
            Update::Resumed(reopened) => {
                if self.reopened.get(&reopened.task) == Some(&reopened) {
                    self.reopened.remove(&reopened.task);
                    self.remade.remove(&reopened.task);
                }
            }
            Update::Arrived { task, waits_from, files, note } => {
                self.note_arrival(task, (waits_from, files), note, effects)
            }
            Update::ArrivedAhead { task, jobs } => self.note_arrival_ahead(task, &jobs, effects),
            Update::MaxRunning { task, max_running } => {
                return self.set(task, TaskSetting::MaxRunning(max_running), effects);
            }
            Update::Set { task, setting } if self.level.can_set(&setting) => {
                return self.set(task, setting, effects);
            }
            Update::Set { .. } => {
                let text = "this shard has not recorded the cluster's feature level yet: try again";
                return Reply::Refused(Refusal::new(Code::Unavailable, text));
            }
            Update::Stale { round, task, ended, remade } => {
                return self.parent_remade((round, task, ended), &remade, false, effects);
            }
            Update::Remake { round, task, ended, remade } => {
                return self.parent_remade((round, task, ended), &remade, true, effects);
            }
            Update::Sliced { task, role, sliced } => self.add_slices(task, role, sliced, effects),
            Update::Grouped { task, grouped } => self.add_groups(task, grouped, effects),
            Update::Fed { task, fed } => return self.receive_input(task, *fed, effects),
            Update::PendingOutputs(outputs) => {
                if self.jobs.get(outputs.job).is_some_and(|job| job.attempt == outputs.attempt) {
                    effects.rows.push(Row::Put(
                        rows::pending_outputs(outputs.job, outputs.attempt),
                        encode_value(&outputs).into(),
                    ));
                }
            }
            Update::SettledOutputs(attempts) => effects
                .rows
                .extend(attempts.into_iter().map(|(job, attempt)| Row::Delete(rows::pending_outputs(job, attempt)))),
            Update::Stalled { task } => self.note_stall(task, effects),
            Update::BatchJobs(change) => change.write(self.now_ms, &mut effects.rows),
            Update::Forget { round, ended } => return self.forget(round, ended, effects),
            update @ (Update::Notify { .. } | Update::Notified { .. }) => return self.update_notices(update, effects),
        }
        Reply::Done
    }
}
