//! A task, or a step of a [workflow](crate::records::workflow): what its jobs have in common, its array jobs without a
//! record, and the number of jobs in each state.

mod encoding;
pub(crate) mod near;
mod remake;
pub(crate) mod rest;
pub(crate) mod single;

use super::class::{ClassId, ClassKey};
use super::dependencies::Dependencies;
use super::job::Reason;
use super::origin::{Origin, Trace, UniqueKey};
use super::plan::Step;
use super::plan::feed::Feed;
use super::plan::{Plan, Rank, Stage};
use super::submit::Submit;
use crate::base::limits::ATTEMPTS_MAX;
use moso_proto::state::STATES;
use moso_proto::step::Role;
use moso_proto::{JobState, TaskState};
use std::sync::Arc;

pub use super::rest_end::RestEnd;
pub use super::submit::RetryPolicy;

/// A live task, or an ended one from the archive.
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    /// Sequence number: the lower part of the id. Its jobs have the next `jobs` numbers.
    pub seq: u64,
    pub jobs: u32,
    pub name: Arc<str>,
    /// Class of jobs without their own.
    pub class: ClassId,
    /// Priority of jobs without their own.
    pub priority: i32,
    pub created_ms: u64,
    /// End of the last job; 0: the task is live.
    pub ended_ms: u64,
    /// Earliest start of its jobs; 0: at once.
    pub not_before_ms: u64,
    /// Jobs that are not leased by then are closed; 0: never.
    pub expires_at_ms: u64,
    pub retry: RetryPolicy,
    /// Whether jobs that depend on a failed one run anyway.
    pub run_dependents: bool,
    /// Whether two attempts of a job may run at once.
    pub allows_overlap: bool,
    pub(crate) max_running: u32,
    /// If more jobs fail, the rest are closed; 0: no limit.
    pub max_failed: u32,
    /// Tells workers how to interpret bodies.
    pub body_type: Arc<str>,
    /// The client's submission id.
    pub submission: [u8; 16],
    /// Whether this is an array: its jobs share a body, and get a record when they are leased or asked for.
    pub array: bool,
    /// An array reserves 2 to the power of `room` job numbers, so that it can be extended; 0: it has no spare numbers.
    pub room: u8,
    /// Positions of array jobs without a record, as half-open ranges, ascending.
    pub rest: Vec<(u32, u32)>,
    /// State of the array jobs without a record: activated, defined, throttled or waiting.
    pub rest_state: JobState,
    pub rest_end: Option<RestEnd>,
    /// Number of jobs by state, including array jobs without a record.
    pub counts: [u32; STATES],
    /// Dependencies between its jobs. Private, because they are stored once, separately from the record.
    pub(super) deps: Option<Box<Dependencies>>,
    /// `None`: all its jobs may run at once.
    pub plan: Option<Box<Plan>>,
    /// Set if this is a step of a workflow: an array with a plan, which may be empty, and stays until all steps end.
    pub role: Option<Role>,
    /// Private, because the key is indexed and must not change.
    pub(super) origin: Option<Box<Origin>>,
}

// A task costs about as much as two jobs. It must not grow by accident.
const _: () = assert!(size_of::<Task>() <= 256);

impl Task {
    /// The task of a submission that was accepted. Its jobs are not counted yet. `room`: see [`Task::room`].
    pub(crate) fn new(seq: u64, submit: &Submit, class: ClassId, deps: Dependencies, room: u8, now_ms: u64) -> Task {
        let (jobs, array) = (submit.count(), submit.jobs.is_empty());
        Task {
            seq,
            jobs,
            name: submit.name.clone(),
            class,
            priority: submit.priority,
            created_ms: now_ms,
            ended_ms: 0,
            not_before_ms: submit.not_before_ms,
            expires_at_ms: submit.expires_at_ms,
            retry: RetryPolicy { max_attempts: submit.retry.max_attempts.clamp(1, ATTEMPTS_MAX), ..submit.retry },
            run_dependents: submit.run_dependents,
            allows_overlap: submit.allows_overlap,
            max_running: submit.max_running,
            max_failed: submit.max_failed,
            body_type: submit.body_type.clone(),
            submission: submit.submission,
            array,
            room,
            role: None,
            origin: submit.origin.clone(),
            rest: if array && jobs > 0 { vec![(0, jobs)] } else { Vec::new() },
            rest_state: match submit.plan {
                Some(_) => JobState::Waiting,
                None if submit.not_before_ms <= now_ms => JobState::Activated,
                None => JobState::Defined,
            },
            rest_end: None,
            counts: [0; STATES],
            deps: (!deps.is_empty()).then(|| Box::new(deps)),
            plan: submit.plan.clone().map(|mut plan| {
                let Plan { policy, progress } = &mut *plan;
                // Scouts for all jobs would decide nothing.
                if policy.scouts >= jobs && progress.feed.is_none() {
                    policy.scouts = 0;
                }
                progress.feed.iter_mut().for_each(|feed| feed.since_ms = now_ms);
                // The machine adds the sizes of inputs to classes.
                policy.inputs = policy.inputs.as_ref().map(|_| Default::default());
                (progress.stage, progress.samples, progress.verdict, progress.ended, progress.remake) =
                    Default::default();
                plan
            }),
        }
    }

    /// Dependencies between its jobs.
    pub fn deps(&self) -> Option<&Dependencies> {
        self.deps.as_deref()
    }

    /// Maximum number of its jobs that run at once; 0: no limit. The leader enforces this when it chooses jobs.
    pub fn max_running(&self) -> u32 {
        self.max_running
    }

    pub fn rank(&self) -> Rank {
        self.plan.as_ref().map_or_else(Rank::default, |plan| plan.policy.rank)
    }

    pub fn unique_key(&self) -> Option<&Arc<UniqueKey>> {
        self.origin.as_ref()?.unique_key.as_ref()
    }

    /// Call this only while the task is outside the table, which indexes its key.
    pub(crate) fn drop_unique_key(&mut self) {
        self.origin = Origin::new(None, self.trace().map(|trace| Trace::clone(trace)));
    }

    pub fn trace(&self) -> Option<&Arc<Trace>> {
        self.origin.as_ref()?.trace.as_ref()
    }

    /// Whether this build step has already received the request with this ID.
    pub(crate) fn has_build_request(&self, request: u64) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.progress.build_requests.contains(&request))
    }

    /// Number of its first job.
    pub fn first(&self) -> u64 {
        self.seq + 1
    }

    /// Position of a job, if it belongs to this task.
    pub fn position(&self, job: u64) -> Option<u32> {
        let at = job.checked_sub(self.first())?;
        (at < u64::from(self.jobs)).then_some(at as u32)
    }

    pub(crate) fn stage(&self) -> Option<Stage> {
        self.plan.as_ref().map(|plan| plan.progress.stage)
    }

    pub fn feed(&self) -> Option<&Feed> {
        self.plan.as_ref()?.progress.feed.as_deref()
    }

    /// Decides on the jobs after the scouts. `is_live` tells whether the job with a number has not ended.
    pub fn judge_scouts(&self, is_live: impl Fn(u64) -> bool) -> Option<Step> {
        let plan = self.plan.as_ref().filter(|plan| plan.progress.stage == Stage::Scouts)?;
        let live = (self.first()..).take(plan.policy.scouts as usize).filter(|&job| is_live(job)).count() as u32;
        // Scouts cannot stop a growing task before it is known to have other jobs.
        plan.judge(live.max((self.feed().is_some() && self.jobs <= plan.policy.scouts).into()))
    }

    /// Whether too many of its jobs have failed, so that the others are held.
    pub fn is_paused(&self) -> bool {
        self.stage() == Some(Stage::Paused)
    }

    /// The stage that follows from the jobs that have ended, and why.
    pub fn next_stage(&self) -> Option<(Stage, String)> {
        let next = self.plan.as_ref()?.next(self.jobs, &self.counts)?;
        // After too many failures, the others were closed already.
        (next.0 != Stage::Paused || !self.too_many_failed()).then_some(next)
    }

    /// Whether the task has succeeded: all jobs that it needs have finished, or enough for its plan's goal.
    pub fn has_succeeded(&self) -> bool {
        let finished = self.counts[JobState::Finished as usize];
        let earlier_goal = self.revised().filter(|_| !self.is_live()).map_or(0, |revised| revised.reached_goal);
        let meets = |goal: u32| self.plan.as_ref().is_some_and(|plan| plan.meets(goal, self.jobs, finished));
        finished == self.jobs
            || finished > 0 && finished == self.needed()
            || self.reached_goal() > 0
            || meets(earlier_goal)
    }

    /// Reopens the plan of an ended task that a user reruns or extends: a reached goal or a verdict no longer stops it.
    pub(crate) fn resume(&mut self, verdict: &str) {
        let (jobs, finished) = (self.jobs, self.counts[JobState::Finished as usize]);
        let Some(plan) = &mut self.plan else { return };
        if plan.is_reached(jobs, finished) {
            plan.policy.goal = 0;
        }
        if !matches!(plan.progress.stage, Stage::After | Stage::Open | Stage::Blocked) {
            (plan.progress.stage, plan.progress.verdict) = (Stage::Open, verdict.into());
        }
    }

    /// From now on, earlier failures neither lead to a pause nor close jobs.
    pub(crate) fn forgive(&mut self) {
        if self.too_many_failed() {
            self.max_failed = self.counts[JobState::Failed as usize];
        }
        self.count_anew();
    }

    /// From now on, earlier failures do not lead to a pause.
    pub fn count_anew(&mut self) {
        let before = (self.counts[JobState::Finished as usize], self.counts[JobState::Failed as usize]);
        if let Some(plan) = &mut self.plan {
            (plan.progress.uncounted, plan.progress.failed_in_a_row, plan.progress.retried_in_a_row) = (before, 0, 0);
        }
    }

    /// If the memory of this class is only the scouts' estimate: how much its jobs may really use, MiB; 0: any amount.
    pub fn memory_limit_mib(&self, class: &ClassKey) -> Option<u32> {
        let estimate = self.plan.as_ref()?.progress.estimate?;
        let is_raised = estimate.covers_raised && class.memory_mib > estimate.mib;
        (estimate.mib == class.memory_mib || is_raised).then_some(estimate.limit_mib)
    }

    /// Why the plan, or input that is on its way, does not let the job at this position run yet.
    pub fn closed(&self, position: u32) -> Option<Reason> {
        self.plan.as_ref()?.closed(position).or_else(|| self.awaits_input(position).then_some(Reason::Transfer))
    }

    /// Whether the task waits for other tasks.
    pub fn is_pending(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.progress.stage == Stage::After && !plan.policy.after.is_empty())
    }

    /// Whether users know this record's number as that of a task: it is a plain task, or a workflow's work step.
    pub fn is_task(&self) -> bool {
        self.role.is_none_or(|role| role == Role::Work)
    }

    pub fn finished(&self) -> u32 {
        self.counts[JobState::Finished as usize]
    }

    /// Whether any of its jobs has ended without success, or is stale.
    pub fn has_jobs_to_retry(&self) -> bool {
        self.ended() > self.finished() || self.stale() > 0
    }

    /// Whether this is a plain array that needs its body after its end, for a retry or an extension.
    pub fn keeps_body(&self) -> bool {
        self.array && self.role.is_none() && (self.finished() < self.jobs || self.spare() > 0)
    }

    /// Whether some of its jobs have not ended.
    pub fn is_live(&self) -> bool {
        self.ended() < self.jobs
    }

    /// Number of jobs that are leased.
    pub fn running(&self) -> u32 {
        JobState::ALL.into_iter().filter(|state| state.is_leased()).map(|state| self.counts[state as usize]).sum()
    }

    /// Number of jobs that have ended.
    pub fn ended(&self) -> u32 {
        self.counts[JobState::Finished as usize..].iter().sum()
    }

    /// The task's state, which follows from those of its jobs.
    pub fn state(&self) -> TaskState {
        let count = |state: JobState| self.counts[state as usize];
        if self.ended() < self.jobs {
            let planned = self.plan.as_ref().and_then(|plan| plan.state());
            // Somebody may have ended all jobs that were held.
            if let Some(state) = planned.filter(|_| !self.is_paused() || count(JobState::Throttled) > 0) {
                return state;
            }
            let begun = self.ended() > 0
                || [
                    JobState::Sent,
                    JobState::Starting,
                    JobState::Running,
                    JobState::Holding,
                    JobState::Transferring,
                    JobState::Merging,
                ]
                .iter()
                .any(|&s| count(s) > 0);
            return if begun { TaskState::Running } else { TaskState::Ready };
        }
        match (count(JobState::Finished), count(JobState::Failed)) {
            (finished, _) if finished == self.jobs => TaskState::Done,
            (0, 0) => TaskState::Aborted,
            (0, _) => TaskState::Failed,
            _ => TaskState::Finished,
        }
    }

    /// Whether more jobs have failed than allowed, so that the others are not retried.
    pub fn too_many_failed(&self) -> bool {
        self.max_failed > 0 && self.counts[JobState::Failed as usize] > self.max_failed
    }

    /// Whether its jobs may no longer be leased at this time.
    pub fn expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms > 0 && self.expires_at_ms <= now_ms
    }

    /// Estimated memory outside the record, bytes. The names of a single job are left out, because they are shared.
    pub fn memory_bytes(&self) -> usize {
        let (deps, plan) =
            (self.deps.as_ref().map_or(0, |d| d.memory_bytes()), self.plan.as_ref().map_or(0, |p| p.memory_bytes()));
        let origin = self.origin.as_deref().map_or(0, Origin::memory_bytes);
        let names = if self.jobs == 1 && !self.array { 0 } else { self.name.len() + self.body_type.len() };
        names + deps + plan + origin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_records_are_small() {
        let (job, task) = (size_of::<crate::Job>(), size_of::<Task>());
        println!("a job takes {job} bytes, a task {task}");
        assert!(job <= 104 && task <= 256);
    }
}
