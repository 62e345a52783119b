//! How often a live job was returned or has lost its worker, and how often the jobs of a task could not start. Most
//! have no such record.

use crate::base::limits::{PLACE_KEPT_ATTEMPTS, RETURN_WAIT_MS_MAX};
use crate::records::rows::{self, Stored};
use serde::{Deserialize, Serialize};

/// The first wait after a return, ms. Each further one is twice as long.
const RETURN_WAIT_MS_MIN: u64 = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setbacks {
    pub seq: u64,
    /// Leases that were given back or preceded a rerun. They raise the attempt number, but the retry policy ignores them.
    pub ignored: u32,
    /// Returns in a row by workers that would not or could not start the job.
    pub returns: u32,
    /// Why the last of those that could not start it has failed. May be empty.
    pub obstacle: Box<str>,
    /// Workers in a row that fell silent while they had the job.
    pub lost_workers: u32,
    /// How often the job has asked to run again later.
    pub postponements: u32,
}

impl Setbacks {
    /// The shortest time from the last lease to the next, ms. The first returns cost no time, because another worker
    /// may well take the job.
    pub(crate) fn interval_ms(&self) -> u64 {
        let doublings = self.returns.checked_sub(PLACE_KEPT_ATTEMPTS + 1);
        doublings.map_or(0, |doublings| (RETURN_WAIT_MS_MIN << doublings.min(16)).min(RETURN_WAIT_MS_MAX))
    }

    pub(crate) fn forget_returns(&mut self) {
        (self.returns, self.obstacle) = Default::default();
    }
}

impl Stored for Setbacks {
    type Key = u64;
    const WHAT: &'static str = "record of a job's failures";

    fn key(&self) -> u64 {
        self.seq
    }

    fn row(seq: &u64) -> Vec<u8> {
        rows::numbered(rows::SETBACKS, *seq)
    }
}

/// Failures to start the jobs of a task, since one of them last ran or ended.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailedStarts {
    pub task: u64,
    pub count: u32,
    pub since_ms: u64,
}

impl Stored for FailedStarts {
    type Key = u64;
    const WHAT: &'static str = "record of a task's failed starts";

    fn key(&self) -> u64 {
        self.task
    }

    fn row(task: &u64) -> Vec<u8> {
        rows::numbered(rows::FAILED_STARTS, *task)
    }
}
