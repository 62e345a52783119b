//! Two indexes of the archive: of unsuccessful jobs and tasks, and of kept bodies. See `node/docs/archive.md`.
//!
//! ```text
//! F0 | group                         total of a group of unsuccessful records
//! F1 | group | end time | seq        its entries
//! F2                                 total of all kept bodies
//! F2 | rank, owner                   total of an owner's kept bodies
//! F3 | rank, owner | end time | seq  the size of a kept body
//! F4                                 how far the older records have been indexed
//! ```
//!
//! Groups and values are encoded like the machine's rows, so no group is a prefix of another. The indexes change in the
//! same write as the archive, and only under the lock on `known`.

mod backfill;
mod edits;
mod search;

pub use search::Found;

use super::batch::ArchiveKey;
use super::batch::RecordChange;
use super::expiry::{DROPPED_AT_ONCE, is_spared};
use super::{StateBatch, StateStore};
use crate::keys::EndedKind;
use bytes::Bytes;
use edits::Edits;
use moso_base::clock::day_of;
use moso_base::error::{Result, damaged_record};
use moso_queue::base::codec::{decode_value, encode_value};
use moso_queue::machine::unwritten::Changes;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::failure::{Indexed, Rank};
use moso_queue::records::job::EndedJob;
use moso_queue::records::rows::end_of;
use parking_lot::MutexGuard;
use rocksdb::WriteBatch;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

const UNSUCCESSFUL: u8 = 0xf0;
const KEPT: u8 = 0xf2;
const PROGRESS: u8 = 0xf4;

/// The end time and the number of a record, which order the entries of a group.
pub type IndexKey = (u64, u64);
/// Follows the keys of all entries.
pub const LAST_KEY: IndexKey = (u64::MAX, 0);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Total {
    pub entries: u64,
    /// Only bodies have a size.
    pub bytes: u64,
    /// No entry is later.
    newest_ms: u64,
}

fn total_key(index: u8, group: &impl Serialize) -> Vec<u8> {
    [&[index][..], &encode_value(group)].concat()
}

fn entry_key(total_key: &[u8], (time_ms, seq): IndexKey) -> Vec<u8> {
    [&[total_key[0] + 1][..], &total_key[1..], &time_ms.to_be_bytes(), &seq.to_be_bytes()].concat()
}

impl StateBatch<'_> {
    /// Updates the indexes, and erases the logs of deleted jobs. Once a store has had such a batch, all its further
    /// batches with ended jobs need this call.
    pub fn index(&mut self, changes: &Changes) {
        let jobs = changes.ended_jobs().iter().filter(|(.., record)| !EndedJob::is_success(record));
        let tasks = changes
            .ended_tasks()
            .iter()
            .filter(|(seq, _, record)| record.is_empty() || changes.indexed_tasks().contains(seq));
        let all = jobs.map(|job| (EndedKind::Job, job)).chain(tasks.map(|task| (EndedKind::Task, task)));
        let all = all.map(|(kind, (seq, time_ms, record))| RecordChange {
            key: (day_of(*time_ms), kind, *seq),
            record: record.clone(),
            body_bytes: changes.body_bytes(*seq),
        });
        self.indexed = Some(all.collect());
        self.erased.extend(changes.erased().iter().map(|(seq, created_ms)| (*seq, day_of(*created_ms))));
    }
}

impl StateStore {
    /// `records`: the stored records that the batch deletes.
    pub(super) fn update_indexes(
        &self,
        changes: Vec<RecordChange>,
        mut records: BTreeMap<ArchiveKey, Bytes>,
        has_indexes: bool,
        writes: &mut WriteBatch,
    ) -> Result<()> {
        if !has_indexes {
            self.begin_indexes(writes)?;
        }
        let mut edits = Edits::new(self);
        for RecordChange { key, record, body_bytes } in changes {
            if !record.is_empty() {
                edits.add_record(key, &record, body_bytes)?;
                records.insert(key, record);
            } else if let Some(old) = records.remove(&key) {
                edits.remove_record(key, &old)?;
            }
        }
        edits.write(writes);
        Ok(())
    }

    /// The size of all kept bodies.
    pub fn kept_bytes(&self) -> Result<u64> {
        Ok(self.total(&[KEPT])?.bytes)
    }

    /// Adds the size of the bodies that are kept for each owner's unsuccessful jobs.
    pub fn add_failed_bytes(&self, by_owner: &mut BTreeMap<String, u64>) -> Result<()> {
        for (key, total) in self.totals(KEPT)? {
            let (rank, owner): (Rank, Arc<str>) = self.decoded(&key[1..])?;
            if rank != Rank::Finished {
                *by_owner.entry(owner.to_string()).or_default() += total.bytes;
            }
        }
        Ok(())
    }

    pub(super) fn expire_indexes(&self, times_ms: Range<u64>, spared: &[Range<u64>]) -> Result<()> {
        for (group, _) in [self.totals(UNSUCCESSFUL)?, self.totals(KEPT)?].concat() {
            let mut from = (times_ms.start, 0);
            loop {
                let rows =
                    self.first_keyed(entry_key(&group, from)..entry_key(&group, (times_ms.end, 0)), DROPPED_AT_ONCE)?;
                let Some((time_ms, seq)) = rows.last().map(|(key, _)| end_of(key)) else { break };
                from = (time_ms, seq + 1);
                let (known, mut edits, mut writes) = (self.known.lock(), Edits::new(self), WriteBatch::default());
                for at in rows.iter().map(|(key, _)| end_of(key)).filter(|(_, seq)| !is_spared(spared, *seq)) {
                    edits.remove(&group, at)?;
                }
                edits.write(&mut writes);
                self.write(writes)?;
                MutexGuard::unlock_fair(known);
            }
        }
        Ok(())
    }

    /// The key and the total of each group of an index.
    fn totals(&self, index: u8) -> Result<Vec<(Vec<u8>, Total)>> {
        let rows = self.first_keyed(vec![index, 0]..vec![index + 1], usize::MAX)?;
        rows.into_iter().map(|(key, total)| Ok((key, self.decoded(&total)?))).collect()
    }

    fn total(&self, key: &[u8]) -> Result<Total> {
        self.keyed(key)?.map_or(Ok(Total::default()), |total| self.decoded(&total))
    }

    fn decoded<T: Serialize + DeserializeOwned>(&self, bytes: &[u8]) -> Result<T> {
        decode_value(bytes, "index row").map_err(|error| self.noted(damaged_record(self.shard, 0, &error)))
    }

    /// `None`: the record is in no index.
    fn indexed(&self, (_, kind, seq): ArchiveKey, record: &Bytes) -> Result<Option<Indexed>> {
        let indexed = match kind {
            EndedKind::Job if EndedJob::is_success(record) => return Ok(None),
            EndedKind::Job => EndedJob::decode(seq, record.clone()).map(|job| job.indexed()),
            EndedKind::Task => EndedTask::decode(seq, record.clone()).map(|task| task.indexed()),
        };
        let indexed = indexed.map_err(|error| self.noted(damaged_record(self.shard, seq, &error)))?;
        Ok(Some(indexed).filter(|indexed| indexed.unsuccessful.is_some() || indexed.body.is_some()))
    }
}
