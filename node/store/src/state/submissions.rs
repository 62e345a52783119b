//! The submissions that are recognised when they are repeated. They share rows, because a row costs RocksDB far more than
//! its bytes.
//!
//! ```text
//! record 16 B | { id 16 B | record 16 B }*      in ascending order; the key has the first ID
//! ```
//!
//! The IDs in a row are from the same period of about a second. To delete from or up to an ID, only the rows of its period
//! must therefore be read and written again.

use super::{HOT, StateStore};
use crate::keys::{self, dedup_key};
use moso_base::error::{Error, Result};
use rocksdb::{ReadOptions, WriteBatch};

type Id = [u8; 16];
type Submission = (Id, [u8; 16]);

/// That is as large as a block of RocksDB.
const ROW_SUBMISSIONS_MAX: usize = 512;
/// An ID begins with 48 bits of milliseconds, and all but 10 of these name its period.
const PERIOD_MASK: u128 = u128::MAX << (80 + 10);

/// The changes of one batch. The deletions apply to the stored rows.
#[derive(Default)]
pub(super) struct SubmissionEdits {
    added: Vec<Submission>,
    below: Id,
    from: Option<Id>,
}

impl SubmissionEdits {
    pub fn count(&self) -> usize {
        self.added.len() + usize::from(self.below > Id::default()) + usize::from(self.from.is_some())
    }

    pub fn put(&mut self, id: &Id, record: &[u8; 16]) {
        self.added.push((*id, *record));
    }

    pub fn delete_below(&mut self, id: &Id) {
        self.added.retain(|(other, _)| other >= id);
        self.below = self.below.max(*id);
    }

    pub fn delete_from(&mut self, id: &Id) {
        self.added.retain(|(other, _)| other < id);
        self.from = Some(self.from.map_or(*id, |from| from.min(*id)));
    }

    fn keeps(&self, id: &Id) -> bool {
        *id >= self.below && self.from.is_none_or(|from| *id < from)
    }
}

/// The first ID of the same period.
fn period_of(id: Id) -> Id {
    (u128::from_be_bytes(id) & PERIOD_MASK).to_be_bytes()
}

impl StateStore {
    /// Calls `f` with the ID and record of each submission, roughly in order.
    pub fn for_each_dedup(&self, mut f: impl FnMut(Id, [u8; 16]) -> Result<()>) -> Result<()> {
        let whole_key = |key: &[u8]| Id::try_from(key).ok();
        self.for_each(keys::PREFIX_DEDUP, "submission key", whole_key, |first, row| {
            self.submissions_in(&first, row)?.try_for_each(|(id, record)| f(id, record))
        })
    }

    fn submissions_in(&self, first: &[u8], row: &[u8]) -> Result<impl Iterator<Item = Submission>> {
        let (Ok(first), (parts, [])) = (Id::try_from(first), row.as_chunks::<16>()) else {
            return Err(self.bad_row(row));
        };
        let Some((record, rest)) = parts.split_first() else { return Err(self.bad_row(row)) };
        let (pairs, []) = rest.as_chunks::<2>() else { return Err(self.bad_row(row)) };
        Ok(std::iter::once((first, *record)).chain(pairs.iter().map(|&[id, record]| (id, record))))
    }

    fn bad_row(&self, row: &[u8]) -> Error {
        Error::damaged(self.shard, "submission", 0, format!("a row cannot have {} bytes", row.len()))
    }

    /// Adds the rows for these changes. The store has no ID below `floor`. Returns what the floor is afterwards.
    pub(super) fn edit_submissions(
        &self,
        mut edits: SubmissionEdits,
        floor: Id,
        writes: &mut WriteBatch,
    ) -> Result<Id> {
        let (hot, mut rows) = (self.family(HOT), std::mem::take(&mut edits.added));
        let below = (edits.below > floor).then_some(edits.below);
        for cut in below.into_iter().chain(edits.from) {
            let mut iter = self.iter(HOT, &dedup_key(&period_of(cut)), &dedup_key(&cut), ReadOptions::default());
            iter.seek_to_first();
            while let Some((key, row)) = iter.item() {
                rows.extend(self.submissions_in(&key[1..], row)?.filter(|(id, _)| edits.keeps(id)));
                iter.next();
            }
            iter.status().map_err(|error| self.read_error("submission", 0, error))?;
        }
        if let Some(below) = below {
            writes.delete_range_cf(hot, dedup_key(&floor), dedup_key(&below));
        }
        if let Some(from) = edits.from {
            writes.delete_range_cf(hot, &dedup_key(&period_of(from))[..], &[keys::PREFIX_DEDUP + 1][..]);
        }
        rows.sort_unstable_by_key(|(id, _)| u128::from_be_bytes(*id));
        rows.dedup();
        let periods = rows.chunk_by(|a, b| period_of(a.0) == period_of(b.0));
        for row in periods.flat_map(|period| period.chunks(ROW_SUBMISSIONS_MAX)) {
            let parts: Vec<[u8; 16]> = row.iter().flat_map(|&(id, record)| [id, record]).skip(1).collect();
            writes.put_cf(hot, dedup_key(&row[0].0), parts.as_flattened());
        }
        let floor = below.unwrap_or(floor);
        Ok(rows.first().map_or(floor, |(first, _)| floor.min(*first)))
    }
}
