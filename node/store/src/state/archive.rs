//! The status log and the archive, whose records are stored by day, and deleted by whole days.

use super::packs::Direction;
use super::{HIST, Portion, StateStore};
use crate::keys::{self, EndedKind};
use crate::rocks::rows;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::{Error, Result};
use moso_queue::records::job::EndedJob;
use moso_queue::records::rows as keyed;
use rocksdb::{ReadOptions, WriteBatch};
use std::ops::{Range, RangeInclusive};

/// Day, number and record of an ended job or task.
pub type EndedRow = (u16, u64, Bytes);

/// A row of the status log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRow {
    pub day: u16,
    /// Index of the log entry that created it.
    pub index: u64,
    /// Number among the rows of that entry.
    pub n: u32,
    pub bytes: Bytes,
}

impl StateStore {
    /// The status log of a job or task within `days`, oldest first. At most `rows_max` and
    /// [`moso_base::limits::ROWS_READ_MAX`] rows.
    pub fn history(&self, seq: u64, days: RangeInclusive<u16>, rows_max: usize) -> Result<Vec<HistoryRow>> {
        let mut found = Vec::new();
        for day in self.stored_days(days)? {
            let first = keys::history_key(day, seq, 0, 0);
            let end = keys::history_key(day, seq, u64::MAX, u32::MAX);
            let mut iter = self.iter(HIST, &first, &end, ReadOptions::default());
            iter.seek_to_first();
            while let Some((key, value)) = iter.item() {
                if found.len() >= rows(rows_max) {
                    return Ok(found);
                }
                let row = keys::history_row(key);
                let (index, n) = row.ok_or_else(|| Error::damaged(self.shard, "status row", seq, "wrong key"))?;
                found.push(HistoryRow { day, index, n, bytes: Bytes::copy_from_slice(value) });
                iter.next();
            }
            iter.status().map_err(|error| self.read_error("status row", seq, error))?;
        }
        Ok(found)
    }

    /// Finds a job or task that ended within `days`. Returns the day and the record. Searches the newest days first.
    /// Workflows and their jobs are found on any day for as long as their rows are kept, and then have day 0.
    pub fn ended(&self, kind: EndedKind, seq: u64, days: RangeInclusive<u16>) -> Result<Option<(u16, Bytes)>> {
        for day in self.stored_days(days)?.into_iter().rev() {
            if let Some((_, bytes)) = self.of_day((day, kind), seq..seq.saturating_add(1), Direction::Up, 1)?.pop() {
                return Ok(Some((day, bytes)));
            }
        }
        let key = if kind == EndedKind::Job { keyed::ended_job(seq) } else { keyed::ended_workflow(seq) };
        Ok(self.keyed(&key)?.map(|record| (0, record)))
    }

    /// Numbers and records of the ended jobs among these, which belong to one task. They must be few, because each
    /// record may have 330 KiB.
    pub fn ended_among(&self, jobs: Range<u64>) -> Result<Vec<(u64, Bytes)>> {
        self.ended_within(jobs, 0..=u16::MAX, std::convert::identity)
    }

    /// The same for many jobs, which are known to have ended on these days. The records are
    /// [shortened](EndedJob::shortened).
    pub fn shortened_within(&self, jobs: Range<u64>, days: RangeInclusive<u16>) -> Result<Vec<(u64, Bytes)>> {
        self.ended_within(jobs, days, EndedJob::shortened)
    }

    fn ended_within(
        &self,
        jobs: Range<u64>,
        days: RangeInclusive<u16>,
        kept_of: impl Fn(Bytes) -> Bytes,
    ) -> Result<Vec<(u64, Bytes)>> {
        let mut found = Vec::new();
        self.visit_keyed(keyed::ended_job(jobs.start)..keyed::ended_job(jobs.end), false, |key, record| {
            found.push((keyed::last_number(key), kept_of(Bytes::copy_from_slice(record))));
            true
        })?;
        if !found.is_empty() {
            return Ok(found);
        }
        for day in self.stored_days(days)? {
            self.visit_day((day, EndedKind::Job), jobs.clone(), Direction::Up, |seq, record| {
                found.push((seq, kept_of(Bytes::copy_from_slice(record))));
                true
            })?;
        }
        Ok(found)
    }

    /// Day, number and record of ended jobs or tasks, in this order, after the position `after`. At most `limit` and
    /// [`moso_base::limits::ROWS_READ_MAX`].
    pub fn scan_ended(&self, kind: EndedKind, after: Option<(u16, u64)>, limit: usize) -> Result<Portion<EndedRow>> {
        let (day, seq) = after.map_or((0, 0), |(day, seq)| (day, seq.saturating_add(1)));
        self.read_ended(kind, (day, seq), limit, Direction::Up)
    }

    /// Like [`scan_ended`](Self::scan_ended), but backwards from the last day, before the position `before`.
    pub fn newest_ended(&self, kind: EndedKind, before: Option<(u16, u64)>, limit: usize) -> Result<Portion<EndedRow>> {
        self.read_ended(kind, before.unwrap_or((u16::MAX, u64::MAX)), limit, Direction::Down)
    }

    /// Reads upwards from a position, or downwards from below it.
    fn read_ended(
        &self,
        kind: EndedKind,
        (first, seq): (u16, u64),
        limit: usize,
        direction: Direction,
    ) -> Result<Portion<EndedRow>> {
        let (days, seqs) = match direction {
            Direction::Up => (first..=u16::MAX, seq..u64::MAX),
            Direction::Down => (0..=first, 0..seq),
        };
        let mut found = Portion::new(limit);
        for day in self.archived_days(days, direction)? {
            if found.is_full() {
                break;
            }
            let seqs = if day == first { seqs.clone() } else { 0..u64::MAX };
            self.visit_day((day, kind), seqs, direction, |seq, record| {
                found.push((day, seq, Bytes::copy_from_slice(record)), record.len())
            })?;
        }
        Ok(found)
    }

    /// Jobs or tasks in the order in which they ended, with their times, from `from_ms` on. About as many as `limit`.
    pub fn order(&self, kind: EndedKind, from_ms: u64, limit: usize) -> Result<Vec<(u64, u64)>> {
        self.order_within(kind, day_of(from_ms), from_ms..u64::MAX, limit)
    }

    /// The same for the rows from `first_day` on that were stored with one of these times.
    pub fn order_within(
        &self,
        kind: EndedKind,
        first_day: u16,
        times: Range<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, u64)>> {
        let mut found = Vec::new();
        for day in self.stored_days(first_day..=u16::MAX)? {
            let first = keys::order_key(day, kind, times.start, 0);
            let end = keys::order_key(day, kind, times.end, 0);
            let mut iter = self.iter(HIST, &first, &end, ReadOptions::default());
            iter.seek_to_first();
            while let Some((key, seqs)) = iter.item() {
                if found.len() >= limit {
                    return Ok(found);
                }
                let time_ms = keys::history_row(key).map_or(0, |(time_ms, _)| time_ms);
                found.extend(seqs.as_chunks().0.iter().map(|seq| (time_ms, u64::from_be_bytes(*seq))));
                iter.next();
            }
            iter.status().map_err(|error| self.read_error("end time index", times.start, error))?;
        }
        Ok(found)
    }

    /// Deletes the status log, the attempts and the earlier ends of these numbers, from the given day on.
    pub(super) fn erase_logs(&self, erased: &[(u64, u16)], writes: &mut WriteBatch) -> Result<()> {
        for &(seq, first_day) in erased {
            for day in self.stored_days(first_day..=u16::MAX)? {
                let log = [seq, seq + 1].map(|seq| keys::history_key(day, seq, 0, 0));
                let under = |number| [seq, seq + 1].map(|seq| keys::history_key(day, number, seq, 0));
                for [first, end] in [log, under(keys::ATTEMPTS), under(keys::EARLIER_ENDS), under(keys::ENDED_RESTS)] {
                    let mut iter = self.iter(HIST, &first, &end, ReadOptions::default());
                    iter.seek_to_first();
                    while let Some(key) = iter.key() {
                        writes.delete_cf(self.family(HIST), key);
                        iter.next();
                    }
                    iter.status().map_err(|error| self.read_error("status row", seq, error))?;
                }
            }
        }
        Ok(())
    }
}
