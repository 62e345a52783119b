//! Calls that read or change tasks.

use bytes::Bytes;
use moso_proto::step::Role;
use moso_proto::{JobState, TaskState};
use moso_queue::NoRedo;
use moso_queue::records::command::Amend;
use moso_queue::records::redo::Remade;
use moso_queue::records::workflow::Outputs;
use moso_queue::records::workflow::slices::Slice;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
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

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ended {
    /// [`moso_queue::Machine::rounds`]. While it is unchanged, none of these tasks has been rerun.
    pub rounds: u64,
    /// Final states; `None`: the task has left the archive. A task that has reached its goal counts as done.
    pub tasks: BTreeMap<u64, Option<TaskState>>,
}

/// Finds workflows by owner or key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindCall {
    /// Empty: everybody.
    pub owner: String,
    /// Only the newest task with this key; empty: all.
    pub key: String,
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
    pub jobs: Range<u32>,
    /// The part of their outputs that a job reads, if its step reads slices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slice: Option<Slice>,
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

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepPriorities {
    pub own: i32,
    /// The step's own priority together with those of its live jobs.
    pub jobs: Priorities,
}

/// The highest priority of some jobs in each of their shares.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Priorities(pub BTreeMap<u32, i32>);

impl Priorities {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, share: u32, priority: i32) {
        let highest = self.0.entry(share).or_insert(priority);
        *highest = priority.max(*highest);
    }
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

/// Changes a task, and reruns some of its jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AmendTask {
    pub rerun: RerunCall,
    pub amendment: Amendment,
}

/// A change of the task that goes with a rerun.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Amendment {
    pub amend: Amend,
    pub force: Force,
}

/// When a command is proposed although no job runs again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Force {
    #[default]
    Never,
    /// A task that has ended is refused.
    IfLive,
    /// A workflow that has ended goes on: it builds, merges or follows its parent again.
    Always,
}

/// Selects the ended jobs of a task to rerun.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RerunCall {
    /// A plain task, or a step.
    pub task: u64,
    /// Only these jobs; empty: all.
    pub jobs: BTreeSet<u64>,
    /// Only those in these states, apart from what `stale` and `finished` add.
    pub states: Vec<JobState>,
    /// Also the stale jobs.
    #[serde(default)]
    pub stale: bool,
    /// Also these jobs if they have finished. From feature level 9 on, as is that state in `states`.
    #[serde(default)]
    pub finished: BTreeSet<u64>,
    /// Only those with this exit code or error code.
    pub error: Option<i32>,
    /// Only those that ended at these times, Unix ms.
    pub ended_ms: Range<u64>,
    pub attempts: u32,
    pub actor: String,
    pub dry_run: bool,
    /// Position at which an array is continued.
    pub from: u32,
}

/// What one step has done.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RerunReply {
    /// Jobs that are rerun, or would be in a dry run.
    pub jobs: Vec<u64>,
    /// Jobs that are not rerun, because jobs on which they depend have failed.
    pub blocked: Vec<u64>,
    /// Jobs whose bodies are no longer kept.
    pub gone: BTreeSet<u64>,
    /// Time of the step, Unix ms. This call does not cover jobs that end later.
    pub now_ms: u64,
    /// Position at which to continue; `None`: the task is done.
    pub next: Option<u32>,
    /// In a dry run, what `jobs` had when they ended. Older nodes leave it empty.
    pub priorities: Priorities,
    /// Finished jobs that cannot run again.
    #[serde(default)]
    pub refused: Option<(NoRedo, Vec<u64>)>,
}

/// Lets a downstream task read on if its parent has run again since the task saw it end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResumeTask {
    pub task: u64,
    /// How far the parent has come now.
    pub parent: Outputs,
    /// The task's jobs that have read these outputs are marked as stale.
    #[serde(default)]
    pub remade: Option<Remade>,
}

/// Reads the remade outputs of a task of which its downstream tasks may not know yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetRemade {
    pub task: u64,
}
