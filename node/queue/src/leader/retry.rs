//! Chooses the ended jobs of a task that run again, and makes the command for them.

mod call;
mod plan;
mod precedence;
mod remake;

pub use call::{Amendment, Force, Priorities, RetryCall, RetryReply, StepPriorities};
pub use plan::{Storage, Window};
pub use precedence::Precedence;
pub use remake::NoRemake;

use crate::base::limits::{COMMAND_JOBS_MAX, LEASES_MAX};
use crate::records::command::RetryCommand;
use crate::records::ended::EndedTask;
use crate::records::job::{EndedJob, Reason, Report, StepOf};
use crate::records::ranges::Ranges;
use crate::records::task::Task;
use bytes::Bytes;
use moso_proto::JobState;
use std::collections::{BTreeMap, BTreeSet};

/// Size at which a command takes no more jobs, so that it delays other commands only briefly.
const BYTES_MAX: usize = 1024 * 1024;

/// A task, live or ended, with the archive records of its jobs.
#[derive(Clone, Debug)]
pub struct ArchivedTask {
    /// The value of [`Machine::rounds`](crate::Machine::rounds) before the archive was read.
    pub round: u64,
    pub task: EndedTask,
    /// Number of the step whose jobs these are, or of the plain task.
    pub step: u64,
    /// Whether some of its jobs have not ended.
    pub lives: bool,
    /// Jobs that may be chosen, by position: the unsuccessful ones, and those that [`remake`](Self::remake) has added.
    pub jobs: BTreeMap<u32, EndedJob>,
    pub(crate) finished: BTreeMap<u32, EndedJob>,
    /// Positions of the array jobs that have ended without a record.
    pub(crate) unmade: BTreeSet<u32>,
}

/// Positions of jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chosen {
    /// Jobs to rerun, each after the jobs on which it depends.
    pub jobs: Vec<u32>,
    /// Jobs that were asked for, but depend on unsuccessful jobs that are not rerun.
    pub blocked: Vec<u32>,
}

impl ArchivedTask {
    /// `jobs`: the archive's records of the task's jobs. `unmade`: positions of array jobs that do not live and have no
    /// record there.
    pub fn new(
        round: u64,
        (task, step): (EndedTask, u64),
        lives: bool,
        mut jobs: BTreeMap<u32, EndedJob>,
        unmade: impl Iterator<Item = u32>,
    ) -> ArchivedTask {
        let (record, key) = task.parts().find(|(part, _)| part.seq == step).unwrap_or((&task.task, &task.key));
        let (step, of) = (record.seq, record.role.map(|role| StepOf { workflow: task.task.seq, role }));
        let unmade: BTreeSet<u32> = unmade.collect();
        jobs.extend(unmade.iter().filter_map(|&at| {
            let ended_ms = record.rest_end_of(at)?.time_ms;
            let job = record.unmade(record.first() + u64::from(at));
            let ((worker, report), created_ms) = (Default::default(), record.created_ms);
            Some((at, EndedJob { job, key: record.key_at(at, key), created_ms, ended_ms, worker, report, step: of }))
        }));
        let (finished, jobs) = jobs.into_iter().partition(|(_, job)| job.job.state == JobState::Finished);
        ArchivedTask { round, task, step, lives, jobs, finished, unmade }
    }

    /// The record of the step or plain task.
    pub fn step(&self) -> &Task {
        self.task.parts().map(|(part, _)| part).find(|part| part.seq == self.step).unwrap_or(&self.task.task)
    }

    /// Chooses the wanted jobs, and those that were closed because of them. Those in `gone` cannot run.
    pub fn choose(&self, gone: &BTreeSet<u64>, wanted: impl Fn(&EndedJob) -> bool) -> Chosen {
        let can_run = |job: &EndedJob| job.job.attempt < LEASES_MAX && !gone.contains(&job.job.seq);
        let step = self.step();
        let asked = self.jobs.iter().filter(|(at, job)| !step.is_dropped(**at) && can_run(job) && wanted(job));
        let asked: BTreeSet<u32> = asked.map(|(&at, _)| at).collect();
        let Some(deps) = self.task.task.deps() else {
            return Chosen { jobs: asked.into_iter().collect(), blocked: Vec::new() };
        };
        let mut chosen = asked.clone();
        let mut look: Vec<u32> = asked.iter().copied().collect();
        while let Some(parent) = look.pop() {
            let follows = |job: &EndedJob| job.job.reason == Reason::ParentFailed && can_run(job);
            let closed = |child: &u32| self.jobs.get(child).is_some_and(follows);
            look.extend(deps.children(parent).filter(closed).filter(|&child| chosen.insert(child)));
        }
        // Each job follows once all those on which it depends have been placed, or succeeded, or may still do so.
        let (mut jobs, mut placed) = (Vec::new(), BTreeSet::new());
        let runs_anyway = |parent: u32| self.task.task.run_dependents && !chosen.contains(&parent);
        let mut free: Vec<u32> = chosen.iter().copied().collect();
        while let Some(job) = free.pop() {
            let open = |parent| self.jobs.contains_key(&parent) && !placed.contains(&parent) && !runs_anyway(parent);
            if !placed.contains(&job) && !deps.parents(job).any(open) {
                placed.insert(job);
                jobs.push(job);
                free.extend(deps.children(job).filter(|child| chosen.contains(child)));
            }
        }
        Chosen { jobs, blocked: asked.into_iter().filter(|at| !placed.contains(at)).collect() }
    }

    /// Makes the command for as many of `jobs` as fit, from the front. Also returns their number, and the jobs whose
    /// body is gone: choose again without them.
    pub fn command<E>(
        &self,
        jobs: &[u32],
        attempts: u32,
        actor: &str,
        body: impl Fn(u64) -> Result<Option<Bytes>, E>,
    ) -> Result<(RetryCommand, usize, Vec<u64>), E> {
        let task = self.step();
        let shared = if task.array && !self.lives { body(task.seq)? } else { Some(Bytes::new()) };
        let (mut retry, mut bytes, mut gone) = (Vec::new(), 0, Vec::new());
        for job in jobs.iter().filter_map(|at| self.jobs.get(at)) {
            if retry.len() == COMMAND_JOBS_MAX || bytes >= BYTES_MAX {
                break;
            }
            let body = if task.array { shared.clone().map(|_| Bytes::new()) } else { body(job.job.seq)? };
            let Some(body) = body else {
                gone.push(job.job.seq);
                continue;
            };
            // The job loses its record, so the command has what is kept of its last attempt.
            let report = Report { details: log_of(&job.report.details), value: None, ..job.report.clone() };
            let errors: usize = report.errors.iter().map(|(source, _, text)| source.len() + text.len()).sum();
            bytes += body.len() + errors + report.output.len() + report.details.len() + 256;
            retry.push((EndedJob { report, ..job.clone() }, body));
        }
        // The bodies of a workflow stay in the store.
        let shared = shared.filter(|_| task.role.is_none()).unwrap_or_default();
        let ended = (!self.lives).then(|| Box::new((self.task.clone(), shared)));
        let count = retry.len();
        let retry = RetryCommand {
            round: self.round,
            task: task.seq,
            ended,
            jobs: retry,
            attempts,
            actor: actor.into(),
            amend: None,
            outputs: Ranges::default(),
        };
        Ok((retry, count, gone))
    }
}

/// The part of a report's details that has the address of the log. The whole may have 256 KiB.
fn log_of(details: &[u8]) -> Bytes {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Log {
        pilot_id: String,
    }
    serde_json::from_slice::<Log>(details).and_then(|log| serde_json::to_vec(&log)).unwrap_or_default().into()
}
