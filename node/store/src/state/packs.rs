//! Packs: rows of the archive with the records of several jobs or tasks, because a row costs RocksDB far more than its
//! bytes.
//!
//! ```text
//! pack    { seq u64 | length u32 | record }+      in ascending order; the key has the last number
//! ```
//!
//! A pack skips only numbers of the other kind, so no later row falls inside it. A record is therefore in the first row
//! at or after its own key.
//!
//! The live records of a pack's jobs are deleted as one range. A retry turns a pack back into single rows.

use super::batch::ArchiveKey;
use super::{ARCH, StateBatch, StateStore};
use crate::keys::{self, ENDED_KEY_BYTES, EndedKind};
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::{Error, Result};
use moso_queue::records::job::EndedJob;
use rocksdb::{ReadOptions, WriteBatch};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

/// A pack ends at this size, as a block of RocksDB does: reading one record then costs no more than without packs.
const PACK_BYTES: usize = 16 << 10;
/// Version of stores that have packs.
const FORMAT: u32 = 2;

/// Number, end time and record.
type Ended = (u64, u64, Bytes);

/// A pack, or a single record.
pub(super) struct Row<'a> {
    pub day: u16,
    pub kind: EndedKind,
    pub records: Vec<(u64, &'a [u8])>,
}

impl<'a> Row<'a> {
    fn decode(key: &[u8], mut value: &'a [u8]) -> Option<Row<'a>> {
        let (head, mark) = key.split_at_checked(ENDED_KEY_BYTES)?;
        let (day, kind, last) = keys::ended_parts(head)?;
        if mark.is_empty() {
            return Some(Row { day, kind, records: vec![(last, value)] });
        }
        let mut records = Vec::with_capacity(value.len() / 128);
        while !value.is_empty() {
            let (head, rest) = value.split_at_checked(12)?;
            let (record, rest) = rest.split_at_checked(keys::be_u32(&head[8..]) as usize)?;
            records.push((keys::be_u64(&head[..8]), record));
            value = rest;
        }
        let valid = mark == [0] && records.last()?.0 == last && records.is_sorted_by(|a, b| a.0 < b.0);
        valid.then_some(Row { day, kind, records })
    }
}

impl StateBatch<'_> {
    /// Stores all ended jobs and tasks of this batch, in packs where possible. An empty record deletes the stored one.
    pub fn put_packed(&mut self, jobs: &[Ended], tasks: &[Ended]) {
        let kinds = [(EndedKind::Job, jobs), (EndedKind::Task, tasks)];
        let mut all: Vec<(ArchiveKey, &[u8])> = Vec::with_capacity(jobs.len() + tasks.len());
        for (kind, ended) in kinds {
            all.extend(ended.iter().map(|(seq, time_ms, record)| ((day_of(*time_ms), kind, *seq), &record[..])));
        }
        if all.iter().any(|(_, record)| record.is_empty()) {
            // A job may end again after its deletion, so the order matters.
            return all.into_iter().for_each(|((day, kind, seq), record)| self.put_ended(day, kind, seq, record));
        }
        all.sort_by_key(|&((day, _, seq), _)| (day, seq));
        let mut pack = Vec::new();
        for (kind, _) in kinds {
            for run in all.chunk_by(|((day, _, seq), _), (next, _)| (*day, seq + 1) == (next.0, next.2)) {
                self.put_run(run.iter().copied().filter(|(place, _)| place.1 == kind), &mut pack);
            }
        }
        self.writes.put_cf(self.hot, keys::FORMAT, FORMAT.to_be_bytes());
    }

    fn put_run<'r>(&mut self, run: impl Iterator<Item = (ArchiveKey, &'r [u8])>, pack: &mut Vec<u8>) {
        let mut run = run.peekable();
        while let Some(((day, kind, seq), record)) = run.next() {
            let last = run.peek().is_none_or(|(_, next)| pack.len() + record.len() + next.len() > PACK_BYTES);
            if last && pack.is_empty() {
                self.put_ended(day, kind, seq, record);
                continue;
            }
            pack.extend(seq.to_be_bytes());
            pack.extend((record.len() as u32).to_be_bytes());
            pack.extend_from_slice(record);
            if last {
                self.days.insert(day);
                self.writes.put_cf(self.arch, keys::pack_key(day, kind, seq), &pack);
                pack.clear();
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum Direction {
    Up,
    Down,
}

impl StateStore {
    pub(super) fn row<'a>(&self, key: &[u8], value: &'a [u8]) -> Result<Row<'a>> {
        Row::decode(key, value).ok_or_else(|| Error::damaged(self.shard, "archive key", 0, "invalid key or value"))
    }

    /// The days of the archive among these, in this direction.
    pub(super) fn archived_days(&self, days: RangeInclusive<u16>, direction: Direction) -> Result<Vec<u16>> {
        let days = self.stored_days(days)?;
        Ok(if direction == Direction::Up { days } else { days.into_iter().rev().collect() })
    }

    /// The first `limit` records of a day that have these numbers. That must be at least one, and only a few.
    pub(super) fn of_day(
        &self,
        part: (u16, EndedKind),
        seqs: Range<u64>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>> {
        let mut found = Vec::new();
        self.visit_day(part, seqs, direction, |seq, record| {
            found.push((seq, Bytes::copy_from_slice(record)));
            found.len() < limit
        })?;
        Ok(found)
    }

    /// Calls `f` with the records of a day that have these numbers, until it returns `false`.
    pub(super) fn visit_day(
        &self,
        (day, kind): (u16, EndedKind),
        seqs: Range<u64>,
        direction: Direction,
        mut f: impl FnMut(u64, &[u8]) -> bool,
    ) -> Result<()> {
        let key = |seq| keys::ended_key(day, kind, seq);
        let mut iter = self.iter(ARCH, &key(seqs.start), &key(u64::MAX), ReadOptions::default());
        let down = direction == Direction::Down;
        iter.seek(key(if down { seqs.end } else { seqs.start }));
        if down && !iter.valid() && iter.status().is_ok() {
            iter.seek_to_last();
        }
        while let Some((key, value)) = iter.item() {
            let mut records = self.row(key, value)?.records;
            let beyond = !down && records.last().is_some_and(|(last, _)| last + 1 >= seqs.end);
            if down {
                records.reverse();
            }
            let goes_on = records.into_iter().filter(|(seq, _)| seqs.contains(seq)).all(|(seq, record)| f(seq, record));
            match direction {
                _ if beyond || !goes_on => break,
                Direction::Up => iter.next(),
                Direction::Down => iter.prev(),
            }
        }
        iter.status().map_err(|error| self.read_error("archive", seqs.start, error))
    }

    /// Replaces the packs that contain deleted records by a row for each of their other records. Returns what the
    /// indexes need of the deleted ones.
    pub(super) fn unpack(
        &self,
        deleted: &BTreeSet<ArchiveKey>,
        writes: &mut WriteBatch,
    ) -> Result<BTreeMap<ArchiveKey, Bytes>> {
        let mut old = BTreeMap::new();
        if deleted.is_empty() {
            return Ok(old);
        }
        let archive = self.family(ARCH);
        let mut iter = self.db.raw_iterator_cf(archive);
        for &(day, kind, seq) in deleted {
            let wanted = keys::ended_key(day, kind, seq);
            if iter.key().is_some_and(|examined| examined >= &wanted[..]) {
                continue;
            }
            iter.seek(wanted);
            iter.status().map_err(|error| self.read_error("archive", seq, error))?;
            let Some((key, value)) = iter.item() else { break };
            let Row { day, kind, records } = self.row(key, value)?;
            let (gone, kept): (Vec<_>, _) = records.into_iter().partition(|row| deleted.contains(&(day, kind, row.0)));
            for &(seq, record) in &gone {
                let needed = match kind {
                    EndedKind::Job if EndedJob::is_success(record) => continue,
                    EndedKind::Job => EndedJob::shortened(Bytes::copy_from_slice(record)),
                    EndedKind::Task => Bytes::copy_from_slice(record),
                };
                old.insert((day, kind, seq), needed);
            }
            if !gone.is_empty() && key.len() > ENDED_KEY_BYTES {
                writes.delete_cf(archive, key);
                kept.iter().for_each(|(seq, record)| writes.put_cf(archive, keys::ended_key(day, kind, *seq), record));
            }
        }
        Ok(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores have this format, so these bytes never change.
    #[test]
    fn a_pack_is_read_whole_or_not_at_all() {
        let key = b"\x00\x09\x01\0\0\0\0\0\0\0\x07\x00";
        let pack = b"\0\0\0\0\0\0\0\x05\0\0\0\x02ab\0\0\0\0\0\0\0\x07\0\0\0\x01c";
        let Row { day, kind, records } = Row::decode(key, pack).unwrap();
        assert_eq!((day, kind, records), (9, EndedKind::Task, vec![(5, &b"ab"[..]), (7, b"c")]));
        assert!((0..pack.len()).all(|length| Row::decode(key, &pack[..length]).is_none()));
        assert!(Row::decode(key, &pack.repeat(2)).is_none(), "numbers ascend");
    }

    #[test]
    fn a_large_record_is_in_no_pack() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), crate::SharedRocks::new(&Default::default()).unwrap());
        let store = StateStore::open(dir.path(), 1, &shared).unwrap();
        let sizes = [100, 100, 64 << 10, 64 << 10, 100, 6_000, 6_000, 6_000, 100, 64 << 10];
        let jobs: Vec<Ended> = (1..).zip(sizes).map(|(seq, bytes)| (seq, 0, vec![1; bytes].into())).collect();
        let (mut batch, mut counts) = (store.writer(), Vec::new());
        batch.put_packed(&jobs, &[]);
        store.commit(batch, Default::default(), Some(&Default::default())).unwrap();
        let read =
            store.walk(ARCH, "row", |key, value| store.row(key, value).map(|row| counts.push(row.records.len())));
        assert!(read.is_ok());
        assert_eq!(counts, [2, 1, 1, 3, 2, 1]);
    }
}
