//! A workflow: a task with steps, blobs, a key or a parent. Users know it as a task.
//!
//! Each step is an array with a [`Task`](crate::Task) record of its own. All are created by one command, take consecutive numbers,
//! stay in memory together and end together. The work step has the lowest number, which is the task's.
//!
//! ```text
//! parent's finished jobs --batches--> work --batches--> merge ---> close
//!                     build, watch ---^
//! ```

mod batches;
pub mod groups;
pub mod slices;
mod steps;

pub use batches::Batches;
pub use steps::Steps;

use crate::records::rows::{self, Stored};
use moso_proto::step::Role;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum number of blobs that a task keeps. Each is a row of an index.
pub const FILES_MAX: usize = 16;
/// Work with a watch can grow as if it had at least this many jobs.
pub const WATCHED_JOBS: u32 = 500_000;
/// PanDA's kill code for a task that is finished early. Its outputs are still merged.
pub const FINISH_CODE: u8 = 55;

/// What the steps of a task have in common, and how they follow each other.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Workflow {
    /// Number of the task, and of its work step.
    pub seq: u64,
    /// First number after those of its steps and their jobs, spare ones included.
    pub end: u64,
    pub owner: Arc<str>,
    /// Finds it among its owner's tasks; empty: none.
    pub key: Box<str>,
    /// Kept for the API through which it was submitted.
    pub note: Box<str>,
    /// Blobs, in any shard, that are kept as long as it is.
    pub files: Vec<Box<str>>,
    /// Number of the build step.
    pub build: Option<u64>,
    pub merge: Option<Merge>,
    pub watch: Option<Watch>,
    /// Number of the closing step.
    pub close: Option<u64>,
    pub parent: Option<Parent>,
    /// Fingerprint of the work's body, by which a change says what it replaces.
    pub body: u64,
    /// `None`: outputs need no registration.
    pub registration: Option<Registration>,
    pub stop: Option<Stop>,
    /// Jobs that are added to a step are held.
    pub held: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Merge {
    /// Number of the step.
    pub seq: u64,
    pub batches: Batches,
    /// Whether to merge even if the work has not succeeded.
    pub partial: bool,
}

/// The step whose jobs look for new input files. It has one live job at a time, which may extend the work.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Watch {
    /// Number of the step.
    pub seq: u64,
    /// Pause between two jobs, s.
    pub every_s: u32,
    pub end: WatchEnd,
    /// Whether the step gets more jobs.
    pub open: bool,
}

/// How far a watch has come since its owner has told it to stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WatchEnd {
    /// Nobody has.
    #[default]
    None,
    /// The running job may have looked already, so another one follows.
    Asked,
    /// The newest job is the last.
    Last,
}

/// The task, in any shard, whose outputs the work step reads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Parent {
    /// Its id.
    pub task: u64,
    pub batches: Batches,
    /// Whether it may end without success.
    pub any_end: bool,
    /// What the shard's leader last saw of it.
    pub seen: Outputs,
    /// Whether the work step may get more jobs.
    pub open: bool,
    /// A restore has set it back behind `seen`, so batches may no longer mean the same outputs.
    pub is_set_back: bool,
}

/// How far a task's last step has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outputs {
    /// Finished jobs whose outputs can be read.
    pub jobs: u32,
    /// When the last of them finished, Unix ms. It differs if the job has finished anew after a restore.
    pub last_ms: u64,
    /// Whether the task has succeeded; `None`: it has not ended.
    pub succeeded: Option<bool>,
}

impl Parent {
    /// Whether no more outputs are expected.
    pub fn is_complete(&self) -> bool {
        !self.is_set_back && self.seen.succeeded.is_some_and(|succeeded| succeeded || self.any_end)
    }
}

/// How far the shard's leader has registered the outputs in a catalogue. Until then no other job reads them, and the
/// task does not end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Registration {
    /// For each [`Role`], how many of the step's finished jobs are registered.
    pub jobs: [u32; 3],
    /// Whether the datasets were closed after the last job.
    pub closed: bool,
    /// Why the last try failed.
    pub error: Box<str>,
    /// Why the catalogue has refused an output for good. It counts as registered, but the task cannot succeed.
    pub refused: Box<str>,
    /// How far `jobs` had come before a retry began anew, to register what was refused.
    pub before: [u32; 3],
}

impl Registration {
    /// Has all outputs registered again if one was refused.
    pub(crate) fn retry(&mut self) {
        if !self.refused.is_empty() {
            let before = std::array::from_fn(|at| self.jobs[at].max(self.before[at]));
            *self = Registration { before, ..Registration::default() };
        }
    }
}

/// How somebody has stopped the task as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stop {
    /// No more work is added, but what has finished is merged.
    Finish,
    /// No more jobs are added.
    Kill,
}

impl Workflow {
    /// Number of the step with this role.
    pub fn step(&self, role: Role) -> Option<u64> {
        match role {
            Role::Build => self.build,
            Role::Merge => self.merge.as_ref().map(|merge| merge.seq),
            Role::Watch => self.watch.as_ref().map(|watch| watch.seq),
            Role::Close => self.close,
            _ => Some(self.seq),
        }
    }

    /// Numbers of the steps, in the order of [`Role::ALL`].
    pub fn steps(&self) -> impl Iterator<Item = u64> + use<> {
        let steps = [Role::Build, Role::Work, Role::Merge, Role::Watch, Role::Close].map(|role| self.step(role));
        steps.into_iter().flatten()
    }

    /// Which outputs the jobs of a step read.
    pub fn batches(&self, role: Role) -> Option<&Batches> {
        match role {
            Role::Work => self.parent.as_ref().map(|parent| &parent.batches),
            Role::Merge => self.merge.as_ref().map(|merge| &merge.batches),
            _ => None,
        }
    }

    /// Whether it was retried or extended so often that its record must not grow further.
    pub(crate) fn is_full(&self) -> bool {
        Role::ALL.iter().copied().filter_map(|role| self.batches(role)).any(Batches::is_full)
    }

    pub fn follows(&self) -> bool {
        self.parent.as_ref().is_some_and(|parent| parent.open)
    }

    pub fn watches(&self) -> bool {
        self.watch.as_ref().is_some_and(|watch| watch.open)
    }
}

/// The value of [`Workflow::body`] for this body.
pub fn fingerprint(body: &[u8]) -> u64 {
    crate::base::hash::fingerprint(0, body)
}

impl Stored for Workflow {
    type Key = u64;
    const WHAT: &'static str = "workflow record";

    fn key(&self) -> u64 {
        self.seq
    }

    fn row(seq: &u64) -> Vec<u8> {
        rows::numbered(rows::WORKFLOW, *seq)
    }
}

/// A workflow that became live again after its end. The record stays until the leader has resumed its downstream tasks,
/// even if the workflow ends again meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reopened {
    pub task: u64,
    /// The shard's count of retries at the time, which tells one reopening from the next.
    pub round: u64,
}

impl Stored for Reopened {
    type Key = u64;
    const WHAT: &'static str = "record of a reopened task";

    fn key(&self) -> u64 {
        self.task
    }

    fn row(task: &u64) -> Vec<u8> {
        rows::numbered(rows::REOPENED, *task)
    }
}
