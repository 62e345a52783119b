//! Series: rows that stand for many live jobs. The jobs of a task usually have equal records until they start, so a
//! backlog needs far fewer rows than it has jobs, and RocksDB has little to flush and compact.
//!
//! ```text
//! members u128 | record      bit n stands for the job whose number is that of the key plus n
//! ```
//!
//! A job is either in a series or has a row of its own. It can join a series only when it is first stored, and leaves
//! it with its first change. All series are also kept in memory, so that a commit does not have to read them.

use super::StateStore;
use crate::keys;
use moso_base::error::{Error, Result};
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, WriteBatch};
use std::collections::BTreeMap;

/// Version of stores that may have series.
const FORMAT: u32 = 4;
/// Fewer jobs get their own rows, because their series would add noticeably to their memory.
const MEMBERS_MIN: u32 = 8;

/// Live jobs that share a record.
#[derive(Clone, Debug, Default)]
pub struct Series {
    members: u128,
    record: Vec<u8>,
}

/// By the number that bit 0 stands for.
pub type SeriesMap = BTreeMap<u64, Series>;

/// The bit for a job in the series that begins at `first`, or 0 if the job is out of its reach.
fn bit(first: u64, seq: u64) -> u128 {
    seq.checked_sub(first).filter(|offset| *offset < u64::from(u128::BITS)).map_or(0, |offset| 1_u128 << offset)
}

fn numbers(first: u64, members: u128) -> impl Iterator<Item = u64> {
    let offsets = 0..u64::from(u128::BITS - members.leading_zeros());
    offsets.filter(move |&offset| (members >> offset) & 1 == 1).map(move |offset| first + offset)
}

fn key_number(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

impl Series {
    pub fn encode(&self) -> Vec<u8> {
        [&self.members.to_be_bytes()[..], &self.record[..]].concat()
    }

    pub fn decode(row: &[u8]) -> Option<Series> {
        let (members, record) = row.split_first_chunk::<16>()?;
        Some(Series { members: u128::from_be_bytes(*members), record: record.to_vec() })
    }

    fn remove(&mut self, bit: u128) -> bool {
        let was_member = self.members & bit != 0;
        self.members &= !bit;
        was_member
    }
}

/// The changes that a batch makes to series.
pub struct SeriesEdits<'a> {
    /// `None` if the store has no series.
    stored: Option<&'a Mutex<SeriesMap>>,
    changed: SeriesMap,
    /// The new jobs that the next one may join, and the number of the first.
    open: Series,
    open_first: u64,
}

impl<'a> SeriesEdits<'a> {
    pub fn new(stored: &'a Mutex<SeriesMap>) -> Self {
        let stored = (!stored.lock().is_empty()).then_some(stored);
        SeriesEdits { stored, changed: SeriesMap::new(), open: Series::default(), open_first: 0 }
    }

    pub fn count(&self) -> usize {
        self.changed.len() + usize::from(self.open.members != 0)
    }

    /// Takes a job out of its series. Returns `false` if it is in none.
    pub fn remove(&mut self, seq: u64) -> bool {
        let Some(stored) = self.stored else { return false };
        if let Some((&first, series)) = self.changed.range_mut(..=seq).next_back()
            && series.remove(bit(first, seq))
        {
            return true;
        }
        let stored = stored.lock();
        let Some((&first, series)) = stored.range(..=seq).next_back() else { return false };
        let member = series.members & bit(first, seq);
        member != 0 && self.changed.entry(first).or_insert_with(|| series.clone()).remove(member)
    }

    /// Adds a new job to the open series, or begins another one with it.
    pub fn add(&mut self, writes: &mut WriteBatch, hot: &ColumnFamily, seq: u64, record: &[u8]) {
        if self.open.members == 0 || bit(self.open_first, seq) == 0 || self.open.record != record {
            self.close(writes, hot);
            self.open_first = seq;
            record.clone_into(&mut self.open.record);
        }
        self.open.members |= bit(self.open_first, seq);
    }

    fn close(&mut self, writes: &mut WriteBatch, hot: &ColumnFamily) {
        let SeriesEdits { changed, open, open_first, .. } = self;
        if open.members.count_ones() >= MEMBERS_MIN {
            changed.insert(*open_first, open.clone());
        } else {
            for seq in numbers(*open_first, open.members) {
                writes.put_cf(hot, keys::seq_key(keys::PREFIX_JOB, seq), &open.record);
            }
        }
        open.members = 0;
    }

    /// Adds the rows of the changed series, and returns these.
    pub fn finish(&mut self, writes: &mut WriteBatch, hot: &ColumnFamily) -> SeriesMap {
        self.close(writes, hot);
        let changed = std::mem::take(&mut self.changed);
        for (first, series) in &changed {
            let key = keys::seq_key(keys::PREFIX_SERIES, *first);
            match series.members {
                0 => writes.delete_cf(hot, key),
                _ => writes.put_cf(hot, key, series.encode()),
            }
        }
        if self.stored.is_some() || !changed.is_empty() {
            writes.put_cf(hot, keys::FORMAT, FORMAT.to_be_bytes());
        }
        changed
    }
}

impl StateStore {
    /// Calls `f` for each live job, by number, until it fails. Nothing may be committed meanwhile.
    pub fn for_each_job(&self, mut f: impl FnMut(u64, &[u8]) -> Result<()>) -> Result<()> {
        let all: SeriesMap = self.series.lock().clone();
        let mut members = all
            .iter()
            .flat_map(|(&first, series)| numbers(first, series.members).map(move |seq| (seq, &series.record[..])))
            .peekable();
        self.for_each(keys::PREFIX_JOB, "job key", key_number, |seq: u64, record: &[u8]| {
            while let Some((earlier, shared)) = members.next_if(|(member, _)| *member < seq) {
                f(earlier, shared)?;
            }
            f(seq, record)
        })?;
        members.try_for_each(|(seq, record)| f(seq, record))
    }

    pub(super) fn load_series(&self) -> Result<()> {
        let what = "series of jobs";
        self.for_each(keys::PREFIX_SERIES, what, key_number, |first: u64, row: &[u8]| {
            let series = Series::decode(row).ok_or_else(|| Error::damaged(self.shard, what, first, "wrong length"))?;
            self.series.lock().insert(first, series);
            Ok(())
        })
    }

    /// Updates the copy in memory after a successful write.
    pub(super) fn series_written(&self, changed: SeriesMap) {
        let mut stored = self.series.lock();
        for (first, series) in changed {
            if series.members == 0 {
                stored.remove(&first);
            } else {
                stored.insert(first, series);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Applied, SharedOptions, SharedRocks};
    use raft::eraftpb::ConfState;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn series_keep_their_stored_format() {
        let stored: [u8; 18] = [0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 7, 8];
        let series = Series::decode(&stored).unwrap();
        assert_eq!(numbers(10, series.members).collect::<Vec<u64>>(), [10, 12, 137]);
        assert_eq!(series.record, [7, 8]);
        assert_eq!(series.encode(), stored);
        assert!(Series::decode(&stored[..15]).is_none());
        assert_eq!(keys::seq_key(keys::PREFIX_SERIES, 5), [9, 0, 0, 0, 0, 0, 0, 0, 5]);
    }

    #[test]
    fn jobs_in_series_can_change_end_and_return() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), SharedRocks::new(&SharedOptions::default()).unwrap());
        let mut store = StateStore::open(dir.path(), 1, &shared).unwrap();
        let (mut rng, mut next) = (SmallRng::seed_from_u64(1), 1_u64);
        let mut live: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
        for index in 1..=60_u64 {
            let mut batch = store.writer();
            for _ in 0..4 {
                let (first, ends): (u64, bool) = (rng.random_range(0..next), rng.random_bool(0.6));
                for seq in (first..next).take(rng.random_range(1..150)) {
                    if ends {
                        batch.delete_job(seq);
                        live.remove(&seq);
                    } else {
                        batch.put_job(seq, b"changed");
                        live.insert(seq, b"changed".to_vec());
                    }
                }
            }
            for count in [3_u64, 200, 20] {
                for seq in (next..next + count).filter(|_| rng.random_bool(0.95)) {
                    batch.put_new_job(seq, &next.to_be_bytes());
                    live.insert(seq, next.to_be_bytes().to_vec());
                }
                next += count;
            }
            batch.allow_rows();
            store.commit(batch, Applied { index, term: 1 }, Some(&ConfState::default())).unwrap();
            if index.is_multiple_of(20) {
                store.flush().unwrap();
                drop(store);
                store = StateStore::open(dir.path(), 1, &shared).unwrap();
            }
            let mut found: Vec<(u64, Vec<u8>)> = Vec::new();
            let read = store.for_each_job(|seq, record| {
                found.push((seq, record.to_vec()));
                Ok(())
            });
            assert!(read.is_ok() && found.into_iter().eq(live.clone()), "commit {index}");
            assert!(!store.series.lock().is_empty());
        }
        let mut batch = store.writer();
        live.keys().for_each(|seq| batch.delete_job(*seq));
        store.commit(batch, Applied { index: 61, term: 1 }, None).unwrap();
        store.load_series().unwrap();
        assert!(store.series.lock().is_empty());
    }
}
