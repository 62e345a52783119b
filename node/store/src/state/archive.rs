//! The status log and the archive, whose records are stored by day, and deleted by whole days.

use super::packs::Direction;
use super::{ARCH, HIST, HOT, StateStore};
use crate::keys::{self, EndedKind};
use crate::rocks::{rows, write_error};
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::{Error, Result};
use moso_queue::records::rows as keyed;
use rocksdb::{ReadOptions, WriteBatch, WriteOptions};
use std::ops::{Range, RangeInclusive};

/// Maximum bodies deleted at once. Commits wait meanwhile.
const DROPPED_AT_ONCE: usize = 1_000;
/// Among more days than these, it is cheaper to search for those that have records than to try each.
const DAYS_TRIED: usize = 64;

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
        for day in self.stored_days(HIST, days)? {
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
        for day in self.stored_days(ARCH, days)?.into_iter().rev() {
            if let Some((_, bytes)) = self.of_day((day, kind), seq..seq.saturating_add(1), Direction::Up, 1)?.pop() {
                return Ok(Some((day, bytes)));
            }
        }
        let key = if kind == EndedKind::Job { keyed::ended_job(seq) } else { keyed::ended_workflow(seq) };
        Ok(self.keyed(&key)?.map(|record| (0, record)))
    }

    /// Numbers and records of the ended jobs among these, which belong to one task.
    pub fn ended_among(&self, jobs: Range<u64>) -> Result<Vec<(u64, Bytes)>> {
        let rows = self.first_keyed(keyed::ended_job(jobs.start)..keyed::ended_job(jobs.end), usize::MAX)?;
        if !rows.is_empty() {
            return Ok(rows.into_iter().map(|(key, record)| (keyed::last_number(&key), record)).collect());
        }
        let mut found = Vec::new();
        for day in self.stored_days(ARCH, 0..=u16::MAX)? {
            found.extend(self.of_day((day, EndedKind::Job), jobs.clone(), Direction::Up, usize::MAX)?);
        }
        Ok(found)
    }

    /// Deletes kept bodies of jobs and arrays that ended before `day`, and the oldest of the rest if there are more
    /// than `most`.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Fatal`.
    pub fn drop_bodies(&self, day: u16, most: usize) -> Result<()> {
        let mut iter = self.iter(HOT, &[keys::PREFIX_KEPT], &[keys::PREFIX_KEPT + 1], ReadOptions::default());
        let (mut kept, mut late) = (0, Vec::new());
        iter.seek_to_last();
        while let Some((key, _)) = iter.item() {
            kept += 1;
            if kept > most || key[1..3] < day.to_be_bytes()[..] {
                late.push(key.to_vec());
            }
            iter.prev();
        }
        iter.status().map_err(|error| self.read_error("kept body", 0, error))?;
        for keys in late.chunks(DROPPED_AT_ONCE) {
            let mut batch = self.writer();
            // No commit may let one of these jobs run again meanwhile.
            let _known = self.known.lock();
            for key in keys {
                if self.get(HOT, key, "kept body", 0, &ReadOptions::default())?.is_some() {
                    batch.writes.delete_cf(self.family(HOT), key);
                    batch.delete_body(keys::be_u64(&key[3..]));
                }
            }
            self.write_batch(batch, WriteOptions::default())?;
        }
        Ok(())
    }

    /// Day, number and record of ended jobs or tasks, in this order, after the position `after`. At most `limit` and
    /// [`moso_base::limits::ROWS_READ_MAX`].
    pub fn scan_ended(&self, kind: EndedKind, after: Option<(u16, u64)>, limit: usize) -> Result<Vec<EndedRow>> {
        let (day, seq) = after.map_or((0, 0), |(day, seq)| (day, seq.saturating_add(1)));
        self.read_ended(kind, (day, seq), limit, Direction::Up)
    }

    /// Like [`scan_ended`](Self::scan_ended), but backwards from the last day, before the position `before`.
    pub fn newest_ended(&self, kind: EndedKind, before: Option<(u16, u64)>, limit: usize) -> Result<Vec<EndedRow>> {
        self.read_ended(kind, before.unwrap_or((u16::MAX, u64::MAX)), limit, Direction::Down)
    }

    /// Reads upwards from a position, or downwards from below it.
    fn read_ended(
        &self,
        kind: EndedKind,
        (first, seq): (u16, u64),
        limit: usize,
        direction: Direction,
    ) -> Result<Vec<EndedRow>> {
        let (days, seqs) = match direction {
            Direction::Up => (first..=u16::MAX, seq..u64::MAX),
            Direction::Down => (0..=first, 0..seq),
        };
        let mut found = Vec::new();
        for day in self.archived_days(days, direction)? {
            let seqs = if day == first { seqs.clone() } else { 0..u64::MAX };
            let records = self.of_day((day, kind), seqs, direction, rows(limit) - found.len())?;
            found.extend(records.into_iter().map(|(seq, record)| (day, seq, record)));
            if found.len() == rows(limit) {
                break;
            }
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
        for day in self.stored_days(HIST, first_day..=u16::MAX)? {
            let first = keys::order_key(day, kind, times.start, 0);
            let end = keys::order_key(day, kind, times.end, 0);
            let mut iter = self.iter(HIST, &first, &end, ReadOptions::default());
            iter.seek_to_first();
            while let Some((key, seqs)) = iter.item() {
                if found.len() >= limit {
                    return Ok(found);
                }
                let time_ms = keys::history_row(key).map_or(0, |(time_ms, _)| time_ms);
                found.extend(seqs.chunks_exact(8).map(|seq| (time_ms, keys::be_u64(seq))));
                iter.next();
            }
            iter.status().map_err(|error| self.read_error("end time index", times.start, error))?;
        }
        Ok(found)
    }

    /// Deletes ended jobs, ended tasks and rows of the status log from before `day`. Each node does this by itself, and
    /// repeats it after a crash if needed. Does nothing if there are none, because a deletion makes its table extend to
    /// the first key, which causes large compactions.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Fatal`.
    pub fn drop_ended_before(&self, day: u16) -> Result<()> {
        if day == self.known.lock().dropped_before {
            return Ok(());
        }
        let (first, end) = ([0; 2], day.to_be_bytes());
        let mut writes = WriteBatch::default();
        for name in [HIST, ARCH] {
            if self.end_days(name)?.is_none_or(|(first, _)| first >= day) {
                continue;
            }
            let family = self.family(name);
            self.db
                .delete_file_in_range_cf(family, first, end)
                .map_err(|error| self.noted(write_error(self.shard, "dropping archived days", error)))?;
            writes.delete_range_cf(family, first, end);
        }
        if !writes.is_empty() {
            self.write(writes)?;
        }
        self.known.lock().dropped_before = day;
        Ok(())
    }

    /// Those of `days` for which `family` may have records, ascending. A wrong clock leaves some that are years apart.
    pub(super) fn stored_days(&self, family: &str, days: RangeInclusive<u16>) -> Result<Vec<u16>> {
        let Some((first, last)) = self.end_days(family)? else { return Ok(Vec::new()) };
        let days = first.max(*days.start())..=last.min(*days.end());
        if days.len() <= DAYS_TRIED {
            return Ok(days.collect());
        }
        let (mut iter, mut found) = (self.db.raw_iterator_cf(self.family(family)), Vec::new());
        let mut next = Some(*days.start());
        while let Some(from) = next {
            iter.seek(from.to_be_bytes());
            let day = iter.key().and_then(|key| Some(u16::from_be_bytes(*key.first_chunk()?)));
            let Some(day) = day.filter(|day| days.contains(day)) else { break };
            found.push(day);
            next = day.checked_add(1);
        }
        iter.status().map_err(|error| self.read_error("archive", 0, error))?;
        Ok(found)
    }

    /// The first and the last day in `family`; `None`: it is empty.
    fn end_days(&self, family: &str) -> Result<Option<(u16, u16)>> {
        let mut iter = self.db.raw_iterator_cf(self.family(family));
        let day = |key: Option<&[u8]>| key.and_then(|key| Some(u16::from_be_bytes(*key.first_chunk()?)));
        iter.seek_to_first();
        let first = day(iter.key());
        iter.seek_to_last();
        let last = day(iter.key());
        iter.status().map_err(|error| self.read_error("archive", 0, error))?;
        Ok(first.zip(last))
    }
}
