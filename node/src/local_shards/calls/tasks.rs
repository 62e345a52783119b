//! Calls that read or change tasks.

pub use moso_queue::leader::feeding::{InputQuery, InputReply};
pub use moso_queue::leader::retry::{Amendment, Force, Priorities, RetryCall, RetryReply, StepPriorities};
pub use moso_queue::leader::upstream::Ended;

use bytes::Bytes;
use moso_proto::step::Role;
use moso_queue::records::notice::Notices;
use moso_queue::records::plan::NameSeries;
use moso_queue::records::ranges::Ranges;
use moso_queue::records::remake::Remade;
use moso_queue::records::workflow::Outputs;
use moso_queue::records::workflow::slices::Slice;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetTask {
    pub seq: u64,
}

/// Asks which of these tasks have ended, and how.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WhichEnded {
    pub tasks: Vec<u64>,
}

/// Finds workflows by owner or key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindCall {
    /// Empty: everybody.
    pub owner: String,
    /// Only the newest task with this key; empty: all.
    pub key: String,
    /// The task with the key is refused unless it was submitted with this digest.
    pub command_digest: Option<u64>,
    pub since_ms: u64,
    /// Only those after this one in the list, by [`Found::ended_ms`] and number.
    pub after: (u64, u64),
    pub limit: usize,
}

/// A workflow's place in a list, which has the highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Found {
    /// `u64::MAX`: it is live.
    pub ended_ms: u64,
    /// 0 if it has ended.
    pub created_ms: u64,
    pub seq: u64,
}

/// Asks whose outputs a job reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetInputBatch {
    pub job: u64,
}

/// Reads the first jobs of a batch, and the body of their step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetFinished {
    pub batch: Batch,
}

/// Some of the finished jobs of a step, by the order in which they finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Id of the task.
    pub task: u64,
    /// `None`: its last step.
    pub role: Option<Role>,
    pub jobs: Ranges,
    /// See [`Group::writer`](moso_queue::records::workflow::groups::Group::writer). 0 unless a job reads a group.
    pub writer: u32,
    /// The part of their outputs that a job reads, if its step reads slices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slice: Option<Slice>,
}

impl Batch {
    pub fn new(task: u64, role: Option<Role>, jobs: Range<u32>) -> Batch {
        Batch { task, role, jobs: jobs.into(), writer: 0, slice: None }
    }
}

/// Asks how far each of these tasks has come since it was last seen.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetOutputs {
    pub seen: Vec<(u64, Outputs)>,
}

/// Finds the followers of the tasks with these ids. The reply has pairs of such an id and a follower's number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindFollowers {
    pub parents: Vec<u64>,
}

/// Finds the IDs of the live tasks that wait for the tasks with these IDs, or read their outputs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindDownstream {
    pub upstream: BTreeSet<u64>,
}

impl FindDownstream {
    /// As many tasks as one action can select. A reply with more is incomplete.
    pub const TASKS_MAX: usize = 10_000;
}

/// Reads the priorities in a step or plain task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetPriorities {
    pub step: u64,
}

/// Submits a workflow unless its key is taken.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SubmitUnique {
    /// An encoded `Command::SubmitWorkflow`.
    pub command: Bytes,
}

/// Adds jobs to a task. The sender need not know whether the task has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExtendTask {
    /// An encoded `Command::Extend`.
    pub command: Bytes,
}

/// Adds targets of notifications, after removing all if `stop`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeNotices {
    pub task: u64,
    pub stop: bool,
    pub add: Vec<Box<str>>,
}

/// Gives a task these notifications, unless it has some.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdoptNotices {
    pub notices: Notices,
}

/// Changes a task, and reruns some of its jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AmendTask {
    pub retry: RetryCall,
    pub amendment: Amendment,
}

/// Lets a downstream task read on if its parent has run again since the task saw it end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResumeTask {
    pub task: u64,
    /// How far the parent has come now.
    pub parent: Outputs,
    /// The task's jobs that have read these outputs are marked as stale.
    pub remade: Option<Remade>,
}

/// Reads the remade outputs of a task of which its downstream tasks may not know yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetRemade {
    pub task: u64,
}

/// Reads the input of a task with a feed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadInput {
    pub task: u64,
    pub query: InputQuery,
}

/// Finds the IDs of the live tasks that may write the same files as a task with these names and so many jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindWriters {
    pub names: Vec<NameSeries>,
    pub jobs: u32,
}
