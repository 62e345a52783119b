//! The rule for results: what a change makes stale is made again, and no job starts with code that was replaced.
//!
//! A stale job that has a lease is asked to stop, and whatever it reports leads to another attempt. One that has ended is
//! *owed*: its task stays live until the leader has read its record and rerun it.

use super::remake::NO_SESSION;
use crate::machine::Machine;
use crate::records::command::{Amend, Outcome, Revision};
use crate::records::effect::Effects;
use crate::records::job::{Job, Reason, Report};
use crate::records::plan::{Plan, Stage};
use crate::records::ranges::Ranges;
use crate::records::remake::Revised;
use crate::records::task::Task;
use moso_proto::JobState;
use moso_proto::step::Role;

/// How many requests a task remembers. A client repeats one only for a short time.
const REQUESTS_MAX: usize = 16;

impl Machine {
    /// `seq`: the number of a plain task, or of any step of a workflow.
    pub(crate) fn revise(&mut self, seq: u64, amend: &Amend, revision: &Revision, effects: &mut Effects) {
        if let Some(settled) = &revision.settled {
            return self.settle_owed(seq, settled);
        }
        let work = self.workflow_of(seq).map_or(seq, |workflow| workflow.seq);
        if !self.tasks.live(work).array || !self.is_new_request(work, revision.request) {
            return;
        }
        if revision.has_new_code {
            // A job that was leased in this millisecond has the previous version, unless it is restarted below.
            let restarts = self.steps(work).is_some_and(|steps| steps.can_remake());
            let keeps_old = |job: &Job| job.leased_ms == self.now_ms && (!restarts || job.state == JobState::Running);
            let changed_ms = self.now_ms.saturating_add(self.jobs_of(work).any(keeps_old).into());
            self.revised_mut(work).changed_ms.push(changed_ms);
        }
        let Some(steps) = self.steps(work) else { return };
        let is_rebuilt = amend.steps.iter().any(|change| change.again && change.role() == Role::Build);
        let build = steps.build.filter(|build| is_rebuilt && build.is_live()).map(|build| (build.seq, build.jobs));
        let (can_remake, merge) = (steps.can_remake(), steps.merge.map(|merge| (merge.seq, merge.jobs)));
        let readers = Vec::from_iter([work].into_iter().chain(merge.map(|(merge, _)| merge)));
        if let Some((build, jobs)) = build {
            self.outdate(build, &(jobs - 1..jobs).into(), effects);
            readers.iter().for_each(|&step| self.await_build(step, effects));
        }
        self.outdate(work, &amend.outdated, effects);
        // Otherwise a job that finishes before it is stopped would be stale for ever.
        if !can_remake {
            return;
        }
        for step in readers.into_iter().filter(|_| revision.has_new_code) {
            let unstarted = self.jobs_of(step).filter(|job| matches!(job.state, JobState::Sent | JobState::Starting));
            let positions: Ranges = unstarted.map(|job| (job.seq - step - 1) as u32).map(|at| at..at + 1).collect();
            self.outdate(step, &positions, effects);
        }
        if let Some((merge, jobs @ 1..)) = merge.filter(|_| revision.merges_again) {
            // If each job reads all outputs, the last one has replaced what the others wrote.
            let reads_all = self.live_steps(work).workflow.batches(Role::Merge).is_some_and(|all| all.size == 0);
            let first = if reads_all { jobs - 1 } else { 0 };
            self.outdate(merge, &(first..jobs).into(), effects);
        }
    }

    fn is_new_request(&mut self, work: u64, request: u64) -> bool {
        if request == 0 {
            return true;
        }
        let requests = &mut self.revised_mut(work).requests;
        if requests.contains(&request) {
            return false;
        }
        requests.push(request);
        requests.drain(..requests.len().saturating_sub(REQUESTS_MAX));
        true
    }

    fn revised_mut(&mut self, seq: u64) -> &mut Revised {
        let task = self.tasks.edit(seq).expect("the caller holds a live task");
        self.task_bytes -= task.memory_bytes();
        task.plan.get_or_insert_with(|| Box::new(Plan::open()));
        self.task_bytes += task.memory_bytes();
        task.plan.as_mut().expect("just added").progress.revised.get_or_insert_default()
    }

    /// Lets a goal that was reached before a retry or an extension still count. `goal`: [`Task::reached_goal`] then.
    pub(crate) fn keep_goal(&mut self, seq: u64, goal: u32) {
        if goal > 0 {
            self.revised_mut(seq).reached_goal = goal;
        }
    }

    /// Makes the jobs of a step at these positions stale if they have started, and has them run again if they can.
    pub(super) fn outdate(&mut self, seq: u64, positions: &Ranges, effects: &mut Effects) {
        let mut positions = positions.clone();
        for dropped in self.tasks.live(seq).dropped().into_iter().flat_map(|dropped| dropped.iter()) {
            positions.remove(dropped);
        }
        if positions.is_empty() {
            return;
        }
        self.mark_stale(seq, &positions);
        let step = self.tasks.live(seq);
        let may_run = step.role == Some(Role::Build) || self.live_steps(seq).can_remake();
        let owed = step.remake().filter(|_| may_run).map(|remake| remake.stale.clone()).unwrap_or_default();
        self.revised_mut(seq).owed = owed;
        for job in self.jobs_of(seq).filter(|job| self.tasks.live(seq).owes(job.seq)) {
            self.signal(job.seq, false, effects);
        }
    }

    fn settle_owed(&mut self, seq: u64, settled: &Ranges) {
        let mut ended = settled.clone();
        for job in self.jobs_of(seq) {
            let at = (job.seq - seq - 1) as u32;
            ended.remove(at..at + 1);
        }
        let owed = &mut self.revised_mut(seq).owed;
        for range in ended.iter() {
            owed.remove(range);
        }
        self.touch(seq);
    }

    /// Notes that a job's next attempt gets the current body and inputs.
    pub(super) fn make_fresh(&mut self, step: u64, job: u64) {
        let Some(step) = self.tasks.edit_if(step, |step| step.is_stale(job)) else { return };
        let (seq, at) = (step.seq, step.position(job).expect("the job is the step's"));
        step.remake_mut().stale.remove(at..at + 1);
        if step.owes(job) {
            self.revised_mut(seq).owed.remove(at..at + 1);
            self.touch(seq);
        }
    }

    /// Whether the result of a job's last attempt must be discarded.
    #[inline]
    pub(crate) fn is_outdated(&self, task: u64, job: u64) -> bool {
        !self.workflows.is_empty() && self.tasks.live(task).owes(job)
    }

    /// Ends the attempt of a stale job without counting it.
    pub(crate) fn restart(&mut self, task: u64, seq: u64, report: Report, effects: &mut Effects) {
        self.make_fresh(task, seq);
        let error = ("moso".into(), 0, "its input or code was changed, so it runs again".into());
        let report = Report { errors: vec![error], ..report };
        self.end_attempt(seq, Reason::Released, report, Outcome::Released, None, effects);
        if let Some(job) = self.jobs.edit(seq) {
            job.session = NO_SESSION;
        }
    }

    /// Keeps the jobs of a step that has begun from starting. Any other step is blocked when it gets jobs.
    fn await_build(&mut self, seq: u64, effects: &mut Effects) {
        let step = self.tasks.live(seq);
        if !step.is_live() || step.stage() == Some(Stage::Blocked) {
            return;
        }
        if step.rest_len() > 0 && step.rest_state != JobState::Throttled {
            self.set_rest_state(seq, JobState::Waiting, effects);
        }
        self.revised_mut(seq).awaits_build = true;
        let waiting = self.jobs_of(seq).filter(|job| !job.state.is_leased() && job.state != JobState::Throttled);
        for job in waiting.map(|job| job.seq).collect::<Vec<_>>() {
            self.advance(job, Reason::NotBefore, effects);
        }
    }

    /// Lets the jobs that wait for another build run once that has finished, or closes them.
    pub(super) fn end_rebuild(&mut self, seq: u64, effects: &mut Effects) {
        let steps = self.live_steps(seq);
        if steps.build.is_none_or(Task::is_live) {
            return;
        }
        let is_built = steps.is_built();
        for step in Vec::from_iter(steps.iter().filter(|step| step.awaits_build()).map(|step| step.seq)) {
            if !is_built {
                self.unblock(step, false, effects);
                // A job that is still running must not be retried with the previous build.
                if self.tasks.live(step).is_live() {
                    continue;
                }
            }
            self.revised_mut(step).awaits_build = false;
            for job in self.gated(step, Reason::EarlierStep).collect::<Vec<_>>() {
                self.advance(job, Reason::NotBefore, effects);
            }
            self.start_arrived(step, effects);
        }
    }
}
