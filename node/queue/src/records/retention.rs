//! The commands that delete ended jobs, and what a shard must remember for that.

use super::rows::{self, Stored};
use super::workflow::Workflow;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Retention {
    pub history: HistoryMark,
    /// The successful jobs of tasks that ended before this [position](super::time::Position) have been deleted, unless
    /// they were needed.
    pub expired: u64,
    /// The highest number of a task of which only some jobs were deleted.
    pub partly_deleted: u64,
}

/// A moment in a shard's log. The history has all jobs that had ended by then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HistoryMark {
    /// As [`Machine::ended_jobs`](crate::Machine::ended_jobs).
    pub ended_jobs: u64,
    /// The shard's [position](super::time::Position), at which further jobs may have ended afterwards.
    pub position: u64,
}

impl Stored for Retention {
    type Key = ();
    const WHAT: &'static str = "retention record";

    fn key(&self) {}

    fn row((): &()) -> Vec<u8> {
        vec![rows::RETENTION]
    }
}

/// Add variants only at the end, because the log stores their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RetentionCommand {
    /// `round` is as in [`RetryCommand`](super::command::RetryCommand).
    Delete {
        round: u64,
        tasks: Vec<Deletion>,
    },
    HistoryWritten(HistoryMark),
    /// Raises [`Retention::expired`].
    Expired(u64),
}

/// Deletes an ended task, or some of its jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Deletion {
    pub task: u64,
    pub created_ms: u64,
    pub jobs: Vec<DeletedJob>,
    /// An array loses its body with its first jobs, so that it cannot run again if its deletion is interrupted.
    pub has_body: bool,
    /// Set if the task's own record is deleted too.
    pub ended_ms: Option<u64>,
    pub workflow: Option<Box<Workflow>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeletedJob {
    pub seq: u64,
    pub ended_ms: u64,
    /// It has succeeded at its first attempt, so it has left neither a body nor errors.
    pub is_clean: bool,
}
