//! The split rule that is stored with a task without input, and the input that it gives to a job.

use crate::job::params::TaskParams;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SplitRule {
    /// Always 0, but part of the stored form.
    files: usize,
    /// Events for a job.
    pub events: u64,
    /// Events in the whole task.
    pub events_in: u64,
}

/// What one job works on.
#[derive(Debug, PartialEq)]
pub struct JobInput<'a> {
    pub files: &'a [&'a Value],
    /// Position of its first file in the task's list, if the parameters have that.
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
