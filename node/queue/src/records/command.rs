//! The replicated commands and their replies. A batch of commands is one Raft entry ([`EntryBuilder`]).

mod encoding;
mod entry;
mod workflow;

use super::retention::RetentionCommand;
use crate::base::error::Refusal;
use crate::records::blob::BlobChange;
use crate::records::ended::EndedTask;
use crate::records::home::{HomeCommand, HomeReply, HomeSubmit};
use crate::records::job::{EndedJob, Progress, Report};
use crate::records::plan::{Step, Then};
use crate::records::ranges::Ranges;
use crate::records::schedule::ScheduleCommand;
use bytes::Bytes;
use moso_proto::{Code, JobState};
use serde::{Deserialize, Serialize};

pub use super::home::Addressed;
pub use super::layout::submit::set_backoff;
pub use super::submit::{Submit, SubmitJob};
pub use encoding::{
    at_home, content_of, encode_all, encode_submit, has_results, is_action, is_chunk, is_submission, set_content,
    submissions_in,
};
pub use entry::{EntryBuilder, read_entry};
pub use workflow::{
    Amend, EndedAs, Input, MergeOptions, ParentOptions, Revision, StepChange, SubmitWorkflow, Update, WorkflowOptions,
};

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Finished,
    /// Retried while attempts remain.
    Failed,
    /// Returned without having run. The attempt does not count.
    Released,
    /// Stopped because the node said so.
    Cancelled,
    /// Failed, and not to be retried.
    FailedForGood,
    /// Like `Released`, but the job waits if this keeps happening.
    Declined,
    /// Like `Declined`, because the worker could not start the job. If this keeps happening, the job is held.
    NotStarted,
    /// The job has asked to run again after a delay. The attempt does not count.
    Postponed {
        delay_ms: u32,
    },
}

impl Outcome {
    /// Whether the job is returned without using up an attempt.
    pub fn gives_back(self) -> bool {
        matches!(self, Outcome::Released | Outcome::Declined | Outcome::NotStarted | Outcome::Postponed { .. })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct JobResult {
    pub seq: u64,
    /// Must be the current attempt.
    pub attempt: u32,
    pub outcome: Outcome,
    /// `None`: there is nothing worth storing.
    pub report: Option<Box<Report>>,
    /// What follows if the attempt failed, by the cluster's rules. The task's own rules take precedence.
    pub then: Option<Then>,
}

/// A change of jobs by an operator or by moso itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Ends jobs, with PanDA's kill code; 0 means 9.
    Kill(u8),
    /// Like `Kill`, but running jobs may end, and are not started again.
    Finish(u8),
    /// Keeps jobs from being leased, running ones once their attempt has failed.
    Hold(Box<str>),
    /// Ends a hold, or else the job's current wait. PanDA's calls work like this.
    Release,
    /// Adds attempts. Jobs that wait for a retry become ready at once.
    Retry(u32),
    Priority(i32),
    /// Moves jobs to another queue; running ones follow once their attempt has failed.
    Move(u32),
    /// Ends a hold, and no other wait.
    ReleaseHeld,
    /// Sets the earliest start of single jobs, Unix ms.
    Reschedule(u64),
    /// Like `ReleaseHeld`, but also ends the pause of a task whose remaining jobs are all running.
    Resume,
    /// Ends a hold, and every wait that `Release` can end.
    StartNow,
}

/// What an action applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Job(u64),
    /// All jobs of this array task that have no record yet.
    Rest(u64),
    /// This workflow as a whole, for the jobs that it gets later. It must come before the workflow's jobs.
    Whole(u64),
    /// The live jobs from the first number up to, but not including, the second. The leader found no record there, so
    /// these are the array jobs that have got one since, mostly by being leased.
    Range(u64, u64),
}

/// Reruns a task's ended jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RetryCommand {
    /// [`Machine::rounds`](crate::Machine::rounds) when the archive was read. If it has risen since, the jobs may have
    /// run again already, and the command changes nothing.
    pub round: u64,
    /// A plain task, or a step.
    pub task: u64,
    /// The task's archive record and the body of an array, if the task had ended.
    pub ended: Option<Box<(EndedTask, Bytes)>>,
    /// Archive records and bodies of the jobs. Those of an array share the task's body.
    pub jobs: Vec<(EndedJob, Bytes)>,
    /// Further attempts for each job; 0: as many as the task's retry policy allows.
    pub attempts: u32,
    pub actor: Box<str>,
    /// Holds for these jobs and the rest of the task. Without jobs, the command only changes the task.
    pub amend: Option<Box<Amend>>,
    /// For a step: the [numbers of the outputs](crate::records::remake) of the finished ones among `jobs`.
    pub outputs: Ranges,
}

/// Adds jobs to an array, live or ended.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Extend {
    /// This id and `content` recognise a repeat, as in [`Submit`]. A repeat adds no jobs.
    pub submission: [u8; 16],
    pub content: u64,
    pub task: u64,
    /// Number of jobs that the task must have now; 0: any number.
    pub from: u32,
    pub jobs: u32,
    /// Replaces the body of its jobs; empty: they keep it.
    pub body: Bytes,
    /// This and `ended` are as in [`RetryCommand`].
    pub round: u64,
    pub ended: Option<Box<(EndedTask, Bytes)>>,
    pub amend: Option<Box<Amend>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Submit(Box<Submit>),
    /// Leases jobs, which the leader has chosen, to a session.
    Lease {
        session: u64,
        /// Name of the worker, for people.
        worker: Box<str>,
        ttl_ms: u32,
        /// Number of the session's lease request, which wraps around. A later heartbeat may settle it.
        request: u32,
        /// The leasing worker's queue. The jobs move to it; 0 leaves them where they are.
        queue: u32,
        /// Array jobs get their records now.
        jobs: Vec<u64>,
    },
    Results {
        session: u64,
        results: Vec<JobResult>,
    },
    /// Takes back leases that never reached their worker: its heartbeat has settled the lease requests, but does not
    /// list the jobs.
    Unheld {
        session: u64,
        /// Job and attempt.
        jobs: Vec<(u64, u32)>,
    },
    /// Takes back leases whose worker is silent.
    Expire {
        /// Job and attempt.
        jobs: Vec<(u64, u32)>,
    },
    /// Records that workers are preparing or running jobs.
    Phase {
        /// Job, attempt, and 1 for starting or 2 for running.
        jobs: Vec<(u64, u32, u8)>,
    },
    /// Records what workers have said about running attempts, so that it outlasts them and the leader.
    Progress(Vec<Progress>),
    /// Handles jobs whose time has come: start times, retries and expiry dates.
    Wake {
        /// Jobs, and array tasks by their own number.
        jobs: Vec<u64>,
    },
    /// Handles jobs that have been in a state for too long.
    TimeOut {
        /// Job, and the state and time of its last change.
        jobs: Vec<(u64, JobState, u64)>,
        /// Whether to fail the attempt instead of closing the job.
        fail: bool,
        /// PanDA's kill code or dispatcher error code.
        code: u8,
    },
    Act {
        action: Action,
        targets: Vec<Target>,
        actor: Box<str>,
    },
    /// Forgets submissions whose ids are older than this.
    Prune {
        /// Unix ms.
        below_ms: u64,
    },
    Retry(Box<RetryCommand>),
    Extend(Box<Extend>),
    /// Carries out a decision on a task's plan.
    Plan {
        task: u64,
        step: Step,
    },
    /// From here on, commands have the meaning of this level ([`moso_proto::level`]).
    Level(u32),
    SubmitWorkflow(Box<SubmitWorkflow>),
    Update(Box<Update>),
    Blobs(Box<BlobChange>),
    Schedule(Box<ScheduleCommand>),
    /// Reruns jobs of several tasks, which were all read in the same round. The reply has a verdict for each task.
    RetryAll {
        /// The jobs end again at this time or later, even if the shard's time stands still.
        not_before_ms: u64,
        tasks: Vec<RetryCommand>,
    },
    Retention(Box<RetentionCommand>),
    /// Like `Submit`, but takes the unique key from a task that has started. Only logs of 0.5 have it.
    SubmitUnlessWaiting(Box<Submit>),
    SubmitAtHome(Box<HomeSubmit>),
    Home(Box<HomeCommand>),
    /// Submissions that arrived together. Each is decided as if it were a command of its own, and the reply is
    /// [`Reply::Each`].
    SubmitAll(Vec<Addressed>),
}

/// The verdict on a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResultStatus {
    /// It was recorded, or changes nothing for the job because it came late, for an attempt already counted as lost.
    Accepted,
    Refused(Code),
}

/// Reason, number of jobs, and an example.
pub type ActRefusals = Vec<(ActRefusal, u64, u64)>;

/// Why an action did not change a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum ActRefusal {
    /// There is no such live job.
    Ended = 1,
    Leased = 2,
    /// The job is not held, and waits for nothing that a release would end.
    NotHeld = 3,
    /// The job already has that priority, hold, kill or queue.
    Same = 4,
    /// The shard has no room for another class of jobs.
    Full = 5,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    Submitted {
        /// The first job's number is `task + 1`, also if they were added to another task.
        task: u64,
        /// Number of jobs.
        jobs: u32,
        repeated: bool,
    },
    /// Leased jobs and their attempts. Jobs that were no longer ready are missing.
    Leased(Vec<(u64, u32)>),
    /// The verdicts, in the order of the results.
    Results(Vec<ResultStatus>),
    Acted {
        changed: u64,
        /// Jobs that were not changed.
        refused: ActRefusals,
    },
    /// Done, for the leader's own commands.
    Done,
    Refused(Refusal),
    /// Nothing was submitted, because this live task has the same unique key.
    Duplicate {
        task: u64,
        jobs: u32,
    },
    Home(HomeReply),
    /// The replies to the parts of a command, in their order.
    Each(Vec<Reply>),
}
