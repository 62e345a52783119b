//! Deletes the old days of the archive and the status log. Each replica does this by itself, and repeats it after a crash.

use super::packs::Direction;
use super::{ARCH, HIST, HOT, StateStore};
use crate::keys::{self, EndedKind};
use crate::rocks::write_error;
use moso_base::error::Result;
use moso_queue::base::limits::DAY_MS;
use rocksdb::{ReadOptions, WriteBatch, WriteOptions};
use std::ops::Range;

/// Maximum number of rows that are deleted at once. Commits wait meanwhile.
pub(super) const DROPPED_AT_ONCE: usize = 1_000;

impl StateStore {
    /// Deletes what has ended before `day`, except for the records and bodies of the `spared` jobs, which must be in
    /// ascending order.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Fatal`.
    pub fn drop_ended_before(&self, day: u16, spared: &[Range<u64>]) -> Result<()> {
        let is_spared = |seq: u64| {
            spared.get(spared.partition_point(|jobs| jobs.end <= seq)).is_some_and(|jobs| jobs.contains(&seq))
        };

        self.drop_bodies(&keys::kept_key(day, 0), is_spared)?;
        // Only days that have records are deleted. A deletion makes its table extend to its first key, which causes large
        // compactions.
        for old in self.stored_days(0..=day)?.into_iter().filter(|old| *old < day) {
            self.drop_day(old, spared)?;
        }
        // This comes last, because the indexing of older records may still add entries for those days.
        self.expire_indexes(u64::from(day) * DAY_MS, is_spared)?;
        self.known.lock().dropped_before = day;
        Ok(())
    }

    fn drop_bodies(&self, end: &[u8], is_spared: impl Fn(u64) -> bool) -> Result<()> {
        let mut iter = self.iter(HOT, &[keys::PREFIX_KEPT], end, ReadOptions::default());
        iter.seek_to_first();
        while iter.valid() {
            let mut batch = self.writer();
            // No commit may let one of these jobs run again meanwhile.
            let known = self.known.lock();
            for _ in 0..DROPPED_AT_ONCE {
                let Some(key) = iter.key() else { break };
                let seq = keys::be_u64(&key[3..]);
                if !is_spared(seq) && self.get(HOT, key, "kept body", seq, &ReadOptions::default())?.is_some() {
                    batch.writes.delete_cf(self.family(HOT), key);
                    batch.delete_body(seq);
                }
                iter.next();
            }
            self.write_batch(batch, WriteOptions::default())?;
            parking_lot::MutexGuard::unlock_fair(known);
        }
        iter.status().map_err(|error| self.read_error("kept body", 0, error))
    }

    fn drop_day(&self, day: u16, spared: &[Range<u64>]) -> Result<()> {
        let (first, end) = (day.to_be_bytes().to_vec(), (day + 1).to_be_bytes().to_vec());
        let mut kept = Vec::new();
        for jobs in spared {
            if !self.of_day((day, EndedKind::Job), jobs.clone(), Direction::Up, 1)?.is_empty() {
                self.split_packs(day, jobs)?;
                kept.extend([jobs.start, jobs.end].map(|seq| keys::ended_key(day, EndedKind::Job, seq).to_vec()));
            }
        }
        let bounds: Vec<_> = [&first].into_iter().chain(&kept).chain([&end]).collect();
        let mut writes = WriteBatch::default();
        for (name, from, to) in bounds.chunks(2).map(|gap| (ARCH, gap[0], gap[1])).chain([(HIST, &first, &end)]) {
            // Unlike the deletion of a range, this includes the last key.
            if *to == end {
                let deleted = self.db.delete_file_in_range_cf(self.family(name), from, to);
                deleted.map_err(|error| self.noted(write_error(self.shard, "dropping archived days", error)))?;
            }
            writes.delete_range_cf(self.family(name), from, to);
        }
        let _known = self.known.lock();
        self.write(writes)?;
        self.with_days(|days| days.retain(|other| *other != day || !kept.is_empty()))
    }

    /// Turns the packs that have both these jobs and others into single rows.
    fn split_packs(&self, day: u16, jobs: &Range<u64>) -> Result<()> {
        let (archive, _known, mut writes) = (self.family(ARCH), self.known.lock(), WriteBatch::default());
        let key_of = |seq| keys::ended_key(day, EndedKind::Job, seq);
        let mut iter = self.iter(ARCH, &key_of(0), &key_of(u64::MAX), ReadOptions::default());
        for edge in [jobs.start, jobs.end] {
            iter.seek(key_of(edge));
            iter.status().map_err(|error| self.read_error("archive", edge, error))?;
            let Some((key, value)) = iter.item() else { break };
            let records = self.row(key, value)?.records;
            if records[0].0 < edge {
                writes.delete_cf(archive, key);
                records.iter().for_each(|(seq, record)| writes.put_cf(archive, key_of(*seq), record));
            }
        }
        self.write(writes)
    }
}
