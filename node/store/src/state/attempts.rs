//! The records of attempts. They are in the status log, and are deleted with it.

use super::{HIST, StateBatch, StateStore};
use crate::keys;
use bytes::Bytes;
use moso_base::error::Result;
use moso_queue::records::job::Attempt;
use rocksdb::ReadOptions;
use std::ops::{Range, RangeInclusive};

impl StateStore {
    /// Those of these days on which attempts may have ended, ascending.
    pub fn attempt_days(&self, days: RangeInclusive<u16>) -> Result<Vec<u16>> {
        self.stored_days(days)
    }

    /// Calls `f` with the job's number and the record of the attempts of these jobs that ended on a day, in order, until
    /// it returns `false`.
    pub fn attempts(&self, day: u16, jobs: Range<u64>, mut f: impl FnMut(u64, Bytes) -> bool) -> Result<()> {
        let key = |seq| keys::history_key(day, keys::ATTEMPTS, seq, 0);
        let mut iter = self.iter(HIST, &key(jobs.start), &key(jobs.end), ReadOptions::default());
        iter.seek_to_first();
        while let Some((key, record)) = iter.item() {
            if !f(keys::history_row(key).map_or(0, |(seq, _)| seq), Bytes::copy_from_slice(record)) {
                break;
            }
            iter.next();
        }
        iter.status().map_err(|error| self.read_error("attempt", jobs.start, error))
    }

    /// The attempts of the first of these jobs: `limit` records if there are so many, and the rest of the last job's.
    pub fn first_attempts(&self, day: u16, jobs: Range<u64>, limit: usize) -> Result<Vec<(u64, Bytes)>> {
        let mut found: Vec<(u64, Bytes)> = Vec::new();
        self.attempts(day, jobs, |seq, record| {
            let goes_on = found.len() < limit || found.last().is_some_and(|(last, _)| *last == seq);
            found.extend(goes_on.then_some((seq, record)));
            goes_on
        })?;
        Ok(found)
    }
}

impl StateBatch<'_> {
    pub fn put_attempt(&mut self, day: u16, seq: u64, record: &[u8]) {
        self.put_history(day, keys::ATTEMPTS, seq, Attempt::position(record), record);
    }
}
