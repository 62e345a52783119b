//! What the history needs beside the archive: attempts, the ends of jobs that ran again, and those of array jobs without
//! a record. These records are in the status log, and are deleted with it.

use super::{HIST, StateBatch, StateStore};
use crate::keys;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::Result;
use moso_queue::base::limits::DAY_MS;
use moso_queue::records::job::{Attempt, EndedRest};
use rocksdb::ReadOptions;
use std::ops::{Range, RangeInclusive};

impl StateStore {
    /// Those of these days on which jobs or attempts may have ended, ascending.
    pub fn ended_days(&self, days: RangeInclusive<u16>) -> Result<Vec<u16>> {
        self.stored_days(days)
    }

    /// Calls `f` with the job's number and the record of the attempts of these jobs that ended on a day, in order, until
    /// it returns `false`.
    pub fn attempts(&self, day: u16, jobs: Range<u64>, f: impl FnMut(u64, Bytes) -> bool) -> Result<()> {
        self.runs(keys::ATTEMPTS, day, jobs, f)
    }

    /// The same for the [records](moso_queue::records::job::EndedJob) that jobs had before they ran again.
    pub fn earlier_ends(&self, day: u16, jobs: Range<u64>, f: impl FnMut(u64, Bytes) -> bool) -> Result<()> {
        self.runs(keys::EARLIER_ENDS, day, jobs, f)
    }

    /// The same for the [jobs without a record](EndedRest) of the arrays with these numbers.
    pub fn ended_rests(&self, day: u16, arrays: Range<u64>, f: impl FnMut(u64, Bytes) -> bool) -> Result<()> {
        self.runs(keys::ENDED_RESTS, day, arrays, f)
    }

    /// The attempts of the first of these jobs: `limit` records if there are so many, and the rest of the last job's.
    /// They are [shortened](Attempt::shortened).
    pub fn first_attempts(&self, day: u16, jobs: Range<u64>, limit: usize) -> Result<Vec<(u64, Bytes)>> {
        self.first_runs(keys::ATTEMPTS, day, jobs, limit)
    }

    /// The same for their earlier ends, which a retry has shortened already.
    pub fn first_earlier_ends(&self, day: u16, jobs: Range<u64>, limit: usize) -> Result<Vec<(u64, Bytes)>> {
        self.first_runs(keys::EARLIER_ENDS, day, jobs, limit)
    }

    /// The same for the ended rests of arrays.
    pub fn first_ended_rests(&self, day: u16, arrays: Range<u64>, limit: usize) -> Result<Vec<(u64, Bytes)>> {
        self.first_runs(keys::ENDED_RESTS, day, arrays, limit)
    }

    fn runs(&self, under: u64, day: u16, jobs: Range<u64>, mut f: impl FnMut(u64, Bytes) -> bool) -> Result<()> {
        let key = |seq| keys::history_key(day, under, seq, 0);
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

    fn first_runs(&self, under: u64, day: u16, jobs: Range<u64>, limit: usize) -> Result<Vec<(u64, Bytes)>> {
        let mut found: Vec<(u64, Bytes)> = Vec::new();
        self.runs(under, day, jobs, |seq, record| {
            let goes_on = found.len() < limit || found.last().is_some_and(|(last, _)| *last == seq);
            found.extend(
                goes_on.then(|| (seq, if under == keys::ATTEMPTS { Attempt::shortened(record) } else { record })),
            );
            goes_on
        })?;
        Ok(found)
    }
}

impl StateBatch<'_> {
    pub fn put_attempt(&mut self, day: u16, seq: u64, record: &[u8]) {
        self.put_history(day, keys::ATTEMPTS, seq, Attempt::position(record), record);
    }

    pub fn put_ended_rest(&mut self, day: u16, array: u64, record: &[u8]) {
        self.put_history(day, keys::ENDED_RESTS, array, EndedRest::position(record), record);
    }

    /// Stores the record of a job that ended at this time, and now runs again.
    pub fn put_earlier_end(&mut self, seq: u64, ended_ms: u64, record: &[u8]) {
        self.put_history(day_of(ended_ms), keys::EARLIER_ENDS, seq, (ended_ms % DAY_MS) as u32, record);
    }
}
