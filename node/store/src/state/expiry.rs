//! Deletes the old days of the archive and the status log. Each replica does this by itself, and repeats it after a crash.
//!
//! A day is first *thinned* to what the unsuccessful jobs need, and is dropped some weeks later. Both steps write only
//! the rows that stay.

use super::portion::PORTION_BYTES;
use super::{ARCH, HIST, HOT, StateStore};
use crate::keys::{self, EndedKind};
use crate::rocks::write_error;
use moso_base::error::Result;
use moso_queue::base::limits::DAY_MS;
use parking_lot::MutexGuard;
use rocksdb::{ReadOptions, WriteBatch, WriteOptions};
use std::ops::Range;

/// Maximum number of rows that are deleted at once. Commits wait meanwhile.
pub(super) const DROPPED_AT_ONCE: usize = 1_000;
/// The same for rows that are thinned, each of which may need a read from the disk.
const THINNED_AT_ONCE: usize = 256;

/// The first days whose jobs are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub successful: u16,
    pub unsuccessful: u16,
}

/// An empty row before the day's order of ends. It is written when the thinning begins, and the order is deleted last.
fn mark(day: u16) -> [u8; keys::HISTORY_KEY_BYTES] {
    keys::order_key(day, EndedKind::Task, 0, 0)
}

fn start_ms(day: u16) -> u64 {
    u64::from(day) * DAY_MS
}

/// The first spared number from this one on.
fn first_from(spared: &[Range<u64>], seq: u64) -> Option<u64> {
    spared.get(spared.partition_point(|numbers| numbers.end <= seq)).map(|numbers| numbers.start.max(seq))
}

pub(super) fn is_spared(spared: &[Range<u64>], seq: u64) -> bool {
    first_from(spared, seq) == Some(seq)
}

impl StateStore {
    /// Deletes what has ended before `day`, except for the jobs of live tasks, and of the unsuccessful tasks that are
    /// `awaited` or have ended later.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Damaged`, `Read`, `Fatal`.
    pub fn expire_all_before(&self, day: u16, awaited: &[u64]) -> Result<()> {
        let has_any = !self.days_before(day)?.is_empty();
        let spared = if has_any { self.spared(start_ms(day), false, awaited)? } else { Vec::new() };
        self.drop_ended_before(day, &spared)
    }

    /// Thins the days before this one. Returns `false` if that must wait, because the index is incomplete.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Damaged`, `Read`, `Fatal`.
    pub fn expire_successful_before(&self, day: u16) -> Result<bool> {
        if !self.is_indexed()? {
            return Ok(false);
        }
        let mut days = Vec::new();
        for old in self.days_before(day)? {
            days.extend((!self.is_thinned(old)?).then_some(old));
        }
        let spared = days.first().map_or(Ok(Vec::new()), |first| self.spared(start_ms(*first), true, &[]))?;
        for old in days {
            self.drop_bodies(old..old + 1, &spared)?;
            self.expire_indexes(start_ms(old)..start_ms(old + 1), &spared)?;
            self.drop_day(old, &spared)?;
        }
        self.known.lock().dropped_before = day;
        Ok(true)
    }

    /// Deletes what has ended before `day`, except for the `spared` jobs and tasks, which must be in ascending order.
    pub(crate) fn drop_ended_before(&self, day: u16, spared: &[Range<u64>]) -> Result<()> {
        self.drop_bodies(0..day, spared)?;
        // Only days that have records are deleted. A deletion makes its table extend to its first key, which causes large
        // compactions.
        for old in self.days_before(day)? {
            self.drop_day(old, spared)?;
        }
        // This comes last, because the indexing of older records may still add entries for those days.
        self.expire_indexes(0..start_ms(day), spared)?;
        self.known.lock().dropped_before = day;
        Ok(())
    }

    /// The days before this one that may have records.
    pub fn days_before(&self, day: u16) -> Result<Vec<u16>> {
        day.checked_sub(1).map_or(Ok(Vec::new()), |last| self.stored_days(0..=last))
    }

    /// Whether a day may have lost some of its records by thinning.
    pub fn has_begun_thinning(&self, day: u16) -> Result<bool> {
        Ok(self.get(HIST, mark(day), "end time index", 0, &ReadOptions::default())?.is_some_and(|row| row.is_empty()))
    }

    /// Whether a day has been thinned, and no job has ended on it since, as one may after the clock was set back.
    pub fn is_thinned(&self, day: u16) -> Result<bool> {
        if !self.has_begun_thinning(day)? {
            return Ok(false);
        }
        let (first, end) = ([&mark(day)[..], &[0]].concat(), keys::order_key(day, EndedKind::Job, u64::MAX, 0));
        let mut iter = self.iter(HIST, &first, &end, ReadOptions::default());
        iter.seek_to_first();
        iter.status().map_err(|error| self.read_error("end time index", 0, error))?;
        Ok(!iter.valid())
    }

    fn drop_bodies(&self, days: Range<u16>, spared: &[Range<u64>]) -> Result<()> {
        let [first, end] = [days.start, days.end].map(|day| keys::kept_key(day, 0));
        let mut iter = self.iter(HOT, &first, &end, ReadOptions::default());
        iter.seek_to_first();
        while iter.valid() {
            let mut batch = self.writer();
            // No commit may let one of these jobs run again meanwhile.
            let known = self.known.lock();
            for _ in 0..DROPPED_AT_ONCE {
                let Some(key) = iter.key() else { break };
                let seq = keys::be_u64(&key[3..]);
                if !is_spared(spared, seq) && self.get(HOT, key, "kept body", seq, &ReadOptions::default())?.is_some() {
                    batch.writes.delete_cf(self.family(HOT), key);
                    batch.delete_body(seq);
                }
                iter.next();
            }
            self.write_batch(batch, WriteOptions::default())?;
            MutexGuard::unlock_fair(known);
        }
        iter.status().map_err(|error| self.read_error("kept body", 0, error))
    }

    fn drop_day(&self, day: u16, spared: &[Range<u64>]) -> Result<()> {
        let (first, end) = (day.to_be_bytes(), (day + 1).to_be_bytes());
        let mut writes = WriteBatch::default();
        if !spared.is_empty() && self.thin_day(day, spared)? {
            writes.delete_range_cf(self.family(HIST), &[&mark(day)[..], &[0]].concat()[..], &end[..]);
            return self.write(writes);
        }
        for name in [ARCH, HIST] {
            let deleted = self.db.delete_file_in_range_cf(self.family(name), first, end);
            deleted.map_err(|error| self.noted(write_error(self.shard, "dropping archived days", error)))?;
            writes.delete_range_cf(self.family(name), first, end);
        }
        let _known = self.known.lock();
        self.write(writes)?;
        self.with_days(|days| days.retain(|other| *other != day))
    }

    /// Deletes the records, status rows and earlier runs of all other jobs and tasks. Returns whether anything is left.
    fn thin_day(&self, day: u16, spared: &[Range<u64>]) -> Result<bool> {
        let mut writes = WriteBatch::default();
        writes.put_cf(self.family(HIST), mark(day), b"");
        self.write(writes)?;
        let mut has_kept = false;
        for (family, part) in [
            (ARCH, &[EndedKind::Job as u8][..]),
            (ARCH, &[EndedKind::Task as u8][..]),
            (HIST, &[][..]),
            (HIST, &keys::ENDED_RESTS.to_be_bytes()[..]),
            (HIST, &keys::EARLIER_ENDS.to_be_bytes()[..]),
            (HIST, &keys::ATTEMPTS.to_be_bytes()[..]),
        ] {
            has_kept |= self.thin(family, &[&day.to_be_bytes()[..], part].concat(), spared)?;
        }
        Ok(has_kept)
    }

    /// Thins the rows whose keys have a number after this prefix. Returns whether any are left.
    ///
    /// It deletes long ranges and writes their spared rows again, because a range for each gap would slow down all reads.
    fn thin(&self, family: &str, prefix: &[u8], spared: &[Range<u64>]) -> Result<bool> {
        let key_of = |seq: u64| [prefix, &seq.to_be_bytes()[..]].concat();
        let (mut from, end, mut has_kept) = (key_of(0), key_of(keys::ENDED_RESTS), false);
        while from < end {
            // No commit may delete one of these rows between its read and its write.
            let known = self.known.lock();
            let (mut kept, mut to, mut has_others, mut bytes) = (Vec::new(), end.clone(), false, 0);
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            let mut iter = self.iter(family, &from, &end, options);
            iter.seek_to_first();
            for examined in 1..=THINNED_AT_ONCE {
                let Some((key, value)) = iter.item() else { break };
                let last = key.get(prefix.len()..prefix.len() + 8).map_or(0, keys::be_u64);
                let mut records = if family == ARCH { self.row(key, value)?.records } else { vec![(last, value)] };
                let count = records.len();
                records.retain(|(seq, _)| is_spared(spared, *seq));
                bytes += records.iter().map(|(_, record)| record.len()).sum::<usize>();
                if records.len() == count {
                    kept.push((key.to_vec(), value.to_vec()));
                } else {
                    has_others = true;
                    kept.extend(records.into_iter().map(|(seq, record)| (key_of(seq), record.to_vec())));
                }
                match first_from(spared, last) {
                    None => break,
                    _ if examined == THINNED_AT_ONCE || bytes >= PORTION_BYTES => {
                        to = [key, &[0]].concat();
                        break;
                    }
                    Some(next) if next == last => iter.next(),
                    Some(next) => iter.seek(key_of(next)),
                }
            }
            iter.status().map_err(|error| self.read_error("archive", 0, error))?;
            has_kept |= !kept.is_empty();
            if has_others {
                let mut writes = WriteBatch::default();
                writes.delete_range_cf(self.family(family), &from, &to);
                kept.into_iter().for_each(|(key, value)| writes.put_cf(self.family(family), key, value));
                self.write(writes)?;
            }
            MutexGuard::unlock_fair(known);
            from = to;
        }
        Ok(has_kept)
    }
}
