//! How often a live job was returned or has lost its worker. Most jobs have no such record.

use super::Stored;
use crate::limits::{NOT_STARTED_MAX, PLACE_KEPT_ATTEMPTS, RETURN_WAIT_MS_MAX};
use crate::rows;
use serde::{Deserialize, Serialize};

/// The first wait after a return, ms. Each further one is twice as long.
const RETURN_WAIT_MS_MIN: u64 = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setbacks {
    pub seq: u64,
    /// All leases that were given back. They raise the job's attempt number, but are not attempts.
    pub given_back: u32,
    /// Returns in a row by workers that would not or could not start the job.
    pub returns: u32,
    /// How many of these workers could not start it.
    pub not_started: u32,
    /// Why the last of them could not.
    pub obstacle: Box<str>,
    /// Workers in a row that fell silent while they had the job.
    pub lost_workers: u32,
}

impl Setbacks {
    /// The shortest time from the last lease to the next, ms. The first returns cost no time, because another worker
    /// may well take the job.
    pub(crate) fn interval_ms(&self) -> u64 {
        let doublings = self.returns.checked_sub(PLACE_KEPT_ATTEMPTS + 1);
        doublings.map_or(0, |doublings| (RETURN_WAIT_MS_MIN << doublings.min(16)).min(RETURN_WAIT_MS_MAX))
    }

    /// Why the job must be held, if it must.
    pub fn hold_reason(&self) -> Option<String> {
        let count = self.not_started;
        (count >= NOT_STARTED_MAX).then(|| format!("workers failed to start it {count} times"))
    }

    pub(crate) fn forget_returns(&mut self) {
        (self.returns, self.not_started, self.obstacle) = Default::default();
    }
}

impl Stored for Setbacks {
    type Key = u64;
    const WHAT: &'static str = "setbacks of a job";

    fn key(&self) -> u64 {
        self.seq
    }

    fn row(seq: &u64) -> Vec<u8> {
        rows::numbered(rows::SETBACKS, *seq)
    }
}
