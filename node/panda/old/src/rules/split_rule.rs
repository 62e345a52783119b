//! The split rule as it is stored.

use crate::rules::is_default;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SplitRule {
    /// Input files for a job. 0: the task is split by events.
    pub files: usize,
    /// Events for a job, if `files` is 0.
    pub events: u64,
    /// Events in each file that does not say itself how many it has, or in the whole task if it has no input. 0:
    /// unknown.
    pub events_in: u64,
    /// Maximum total size of a job's files, unless the job has only one. 0: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bytes: u64,
    /// Where a job must begin: at files that were added later, so that earlier jobs keep theirs, and at each sample.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<usize>,
    /// Maximum number of files that a job's range of events may span. 0 means 1. This field and the following ones are
    /// never set under `Rules::V0_3`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spans: usize,
    /// A job with several files has all their events, because its program cannot begin within a file.
    #[serde(default, skip_serializing_if = "is_default")]
    pub joins_whole_files: bool,
    /// Whether `events_in` replaces the numbers from Rucio.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides_events: bool,
    /// The number of events after which the ranges end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub total_events: Option<u64>,
    /// Jobs that share an input file also share its secondary files, because there are too few for each job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shares_secondary: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub resplits: Vec<Resplit>,
}

/// A retry that made jobs smaller. Each of them kept its first files, and new jobs at the end of the task got the rest.
/// No job is left without input, so the task can still succeed completely.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resplit {
    /// Number of input files that the task had at the time.
    pub after: usize,
    /// The affected jobs, run-length encoded: how many to skip, then how many to split.
    pub jobs: Vec<(usize, usize)>,
    pub files: usize,
    pub bytes: u64,
}
