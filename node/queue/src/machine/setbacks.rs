//! Counts a job's returns and lost workers, which decide how long it waits and whether it is held.

use super::Machine;
use crate::command::Outcome;
use crate::job::{Reason, Report};
use crate::limits::{self, RETURN_WAIT_MS_MAX};
use crate::tables::Setbacks;
use moso_proto::level;

impl Machine {
    pub fn setbacks(&self, seq: u64) -> Option<&Setbacks> {
        self.setbacks.get(&seq)
    }

    /// The highest attempt number that a job can have.
    pub(crate) fn leases_max(&self) -> u32 {
        limits::leases_max(self.level)
    }

    pub(super) fn given_back(&self, seq: u64) -> u32 {
        self.setbacks(seq).map_or(0, |setbacks| setbacks.given_back)
    }

    /// Allows another lease in place of one that is given back. Returns how long the job must wait, ms.
    pub(super) fn note_return(&mut self, seq: u64, outcome: Outcome, report: &Report) -> u64 {
        let most = self.leases_max();
        let job = self.jobs.edit(seq).expect("the caller holds a live job");
        job.last_attempt = (job.last_attempt + 1).min(most);
        let held_ms = self.now_ms.saturating_sub(job.leased_ms);
        let Some(setbacks) = self.edit_setbacks(seq) else { return 0 };
        setbacks.given_back += 1;
        match outcome {
            Outcome::NotStarted => {
                setbacks.not_started += 1;
                setbacks.obstacle = report.errors.first().map(|(_, _, text)| text.clone()).unwrap_or_default();
            }
            // It has run for a while, for example up to a checkpoint.
            _ if held_ms >= RETURN_WAIT_MS_MAX => {
                setbacks.forget_returns();
                return 0;
            }
            Outcome::Declined => {}
            _ => return 0,
        }
        setbacks.returns += 1;
        setbacks.interval_ms().saturating_sub(held_ms)
    }

    /// Notes an attempt that has failed or was lost.
    pub(super) fn note_failure(&mut self, seq: u64, reason: Reason) {
        let is_lost = reason == Reason::LostHeartbeat;
        if let Some(setbacks) = if is_lost { self.edit_setbacks(seq) } else { self.setbacks.edit(&seq) } {
            setbacks.forget_returns();
            setbacks.lost_workers = if is_lost { setbacks.lost_workers + 1 } else { 0 };
        }
    }

    /// Creates the record if the job has none. `None`: older replicas could not store it.
    fn edit_setbacks(&mut self, seq: u64) -> Option<&mut Setbacks> {
        if self.level >= level::OUTAGES && !self.setbacks.contains_key(&seq) {
            self.setbacks.insert(Setbacks { seq, ..Setbacks::default() });
        }
        self.setbacks.edit(&seq)
    }
}
