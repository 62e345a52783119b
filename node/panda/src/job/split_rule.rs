//! The split rule that is stored with a task that has no source, and the input that it gives to a job.

use crate::job::params::TaskParams;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SplitRule {
    /// Input files for a job. 0: the task is split by events.
    pub(super) files: usize,
    /// Events for a job, if `files` is 0.
    pub events: u64,
    /// Events in each file that does not say itself how many it has, or in the whole task if it has no input. 0:
    /// unknown.
    pub(super) events_in: u64,
    /// Maximum total size of a job's files, unless the job has only one. 0: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) bytes: u64,
    /// Where a job must begin: at files that were added later, so that earlier jobs keep theirs, and at each sample.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<usize>,
    /// Maximum number of files that a job's range of events may span. 0 means 1. This field and the following ones are
    /// never set under `Rules::V0_3`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) spans: usize,
    /// A job with several files has all their events, because its program cannot begin within a file.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) joins_whole_files: bool,
    /// Whether `events_in` replaces the numbers from Rucio.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) overrides_events: bool,
    /// The number of events after which the ranges end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) total_events: Option<u64>,
    /// Jobs that share an input file also share its secondary files, because there are too few for each job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shares_secondary: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) resplits: Vec<Resplit>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A retry that made jobs smaller. Each of them kept its first files, and new jobs at the end of the task got the rest.
/// No job is left without input, so the task can still succeed completely.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Resplit {
    /// Number of input files that the task had at the time.
    pub(super) after: usize,
    /// The affected jobs, run-length encoded: how many to skip, then how many to split.
    pub(super) jobs: Vec<(usize, usize)>,
    pub(super) files: usize,
    pub(super) bytes: u64,
}

/// What one job works on.
#[derive(Debug, PartialEq)]
pub struct JobInput<'a> {
    pub files: &'a [&'a Value],
    /// Position of its first file in the task's list.
    pub at: usize,
    /// Events to skip in its first file.
    pub skip: u64,
    /// Number of its first event in the task, from 1.
    pub first: u64,
    /// 0: unknown.
    pub events: u64,
}

impl SplitRule {
    pub fn without_input(task: &TaskParams<'_>) -> SplitRule {
        let (jobs, per_job) = (task.n_jobs, task.n_events_per_job);
        let (events_in, events) = match task.n_events {
            Some(all) => (all, jobs.map_or(per_job.unwrap_or(all), |jobs| all.div_ceil(jobs))),
            None => (per_job.unwrap_or(1).saturating_mul(jobs.unwrap_or(1)), per_job.unwrap_or(1)),
        };
        SplitRule { events, events_in, ..SplitRule::default() }
    }

    /// The number of jobs of a task without input.
    pub fn jobs_without_input(&self) -> u64 {
        self.events_in.div_ceil(self.events.max(1))
    }

    /// The events that one of them generates.
    pub fn job_without_input(&self, position: u32) -> JobInput<'static> {
        let skip = self.events.saturating_mul(position.into());
        let events = self.events.min(self.events_in.saturating_sub(skip));
        JobInput { files: &[], at: 0, skip, first: skip.saturating_add((events > 0).into()), events }
    }
}
