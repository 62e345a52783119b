//! What a workflow remembers when finished jobs run again.
//!
//! A step's outputs are numbered in the order in which their jobs *first* finished. A job that runs again keeps its
//! number, so every batch still consists of the same jobs. The jobs that have read its earlier output are *stale* until
//! they run again too, as are the jobs that have run with a body that was corrected since.

use crate::records::ranges::Ranges;
use crate::records::rows::{self, Stored};
use serde::{Deserialize, Serialize};

/// Maximum number of ranges in each set, because a step's record is written whenever one of its jobs ends.
pub const RANGES_MAX: usize = 10_000;

/// The part of a step's record. The sets hold positions of jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RemakeState {
    /// Jobs whose output has a number, but that have not finished since they were retried.
    pub unfinished: Ranges,
    pub stale: Ranges,
    /// The last [`Remade::round`] of the parent, so that a repeat does not mark jobs that have run again since.
    pub parent_round: u64,
}

/// Maximum number of times that a task's code can change, because its record keeps the time of each change.
pub const CHANGES_MAX: usize = 1_000;

/// What [revisions](crate::records::command::Revision) have left in the record of a step or an array. A step that has
/// this cannot succeed with stale jobs, even if they cannot run again.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Revised {
    /// Positions of the stale jobs that the cluster runs again by itself.
    pub owed: Ranges,
    /// The task is being built again, so no job may start.
    pub awaits_build: bool,
    /// A goal that was reached before jobs came back or were added. It still decides on success, but closes no jobs.
    pub reached_goal: u32,
    /// When each version of the code after the first took effect. A job has the version of the time of its lease.
    pub changed_ms: Vec<u64>,
    /// The last few requests that were applied, oldest first.
    pub requests: Vec<u64>,
}

/// Outputs of a task's last step that are remade. The record stays until the downstream tasks have been told.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Remade {
    pub task: u64,
    /// The shard's count of retries when outputs were last added.
    pub round: u64,
    pub outputs: Ranges,
}

impl Stored for Remade {
    type Key = u64;
    const WHAT: &'static str = "record of remade outputs";

    fn key(&self) -> u64 {
        self.task
    }

    fn row(task: &u64) -> Vec<u8> {
        rows::numbered(rows::REMADE, *task)
    }
}
