//! How far a task has come.

use super::dropped::Dropped;
use super::feed::Feed;
use super::waste::CpuUse;
use crate::base::tagged::tagged_fields;
use crate::records::near::Near;
use crate::records::remake::{RemakeState, Revised};
use crate::records::rest_end::RestEnd;
use crate::records::workflow::slices::Slicing;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskProgress {
    pub stage: Stage,
    pub samples: Vec<Sample>,
    /// Jobs that have failed since one finished. Counted only if the task can be paused.
    pub failed_in_a_row: u32,
    /// Likewise, failed attempts whose job went back to a pool.
    pub retried_in_a_row: u32,
    /// Set if scouts have given jobs less memory than they could use before.
    pub estimate: Option<MemoryEstimate>,
    /// What led to this stage, for people.
    pub verdict: Box<str>,
    /// How array jobs without a record had ended when the task was extended. Each item holds for the jobs below its
    /// position.
    pub ended: Vec<(u32, RestEnd)>,
    /// Where the jobs of an array prefer to run. Like `ended`, it is only in the task's record.
    pub near: Option<Box<Near>>,
    /// Set once finished jobs of a step, or those whose outputs it reads, have run again.
    pub remake: Option<Box<RemakeState>>,
    /// Set if the jobs of a step read slices instead of batches.
    pub slicing: Option<Box<Slicing>>,
    /// Finished and failed jobs that cannot cause a pause, because they ended before the task was last released.
    pub uncounted: (u32, u32),
    /// For a build step, the last few requests for another build, oldest first.
    pub build_requests: Vec<u64>,
    /// Set if the step's jobs read slices of its own lists of files.
    pub feed: Option<Box<Feed>>,
    pub scout_cpu: CpuUse,
    pub revised: Option<Box<Revised>>,
    /// The awaited tasks that satisfied the dependency when they were last seen. They still do once they have expired.
    pub met: Box<[u64]>,
    /// Set if the owner has replaced or excluded jobs of this work step.
    pub dropped: Option<Box<Dropped>>,
    /// The task whose outputs this step reads was [incomplete](crate::Task::is_incomplete) when it last ended.
    pub has_incomplete_parent: bool,
    /// Set once a merge step has got [groups](crate::records::workflow::groups).
    pub has_groups: bool,
}

// The tags are shared with `TaskPolicy`.
tagged_fields!(TaskProgress {
    fixed: [
        stage,
        samples,
        failed_in_a_row,
        retried_in_a_row,
        estimate,
        verdict,
        ended,
        near,
        remake,
        slicing,
        uncounted
    ],
    tagged: [1 => build_requests, 2 => feed, 3 => scout_cpu, 7 => dropped, 8 => has_incomplete_parent, 10 => met, 12 => has_groups, 13 => revised],
});

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Stage {
    /// Waits for other tasks.
    #[default]
    After = 1,
    /// Only the scouts may run.
    Scouts = 2,
    /// All jobs may run.
    Open = 3,
    /// The scouts have failed, and the others were closed.
    Stopped = 4,
    /// Too many jobs have failed, and the others are held.
    Paused = 5,
    /// As many jobs as wanted have finished, and the others were closed.
    Reached = 6,
    /// A step of a workflow waits for an earlier one, or was closed because that has not succeeded.
    Blocked = 7,
}

/// What a finished scout needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// 0: unknown.
    pub memory_kib: u64,
    pub run_ms: u64,
    /// Without its input; 0: unknown.
    pub disk_kib: u64,
}

/// Memory that jobs request because of their scouts. It decides where they run, but must not get them killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryEstimate {
    pub mib: u32,
    /// What the jobs could have used without scouts; 0: any amount.
    pub limit_mib: u32,
    /// No job has a limit of its own, so a larger request is an estimate too, raised after a failure.
    pub covers_raised: bool,
}
