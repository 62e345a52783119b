//! How far a client's task has come.

use moso_proto::v1::StateCount;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// PanDA's state.
    pub status: String,
    pub finished: u32,
    /// Jobs that ended otherwise and are not being retried.
    pub failed: u32,
    /// When the last job ended, Unix ms. 0: the task is live.
    pub ended_ms: u64,
}

/// How many of a task's input files have been processed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FileCounts {
    pub all: u32,
    pub finished: u32,
    pub failed: u32,
}

/// Counts of files by task ID, each after the counts of jobs and the time for which it is valid.
pub type CachedCounts = std::collections::HashMap<u64, ((FileCounts, u64), FileCounts)>;

pub fn of_state(counts: &[StateCount], state: &str) -> u32 {
    counts.iter().filter(|count| count.state == state).map(|count| count.jobs).sum()
}
