//! Indexes the records that a store had before it got its indexes.

use super::PROGRESS;
use super::edits::Edits;
use crate::keys::EndedKind;
use crate::rocks::at_once;
use crate::state::{BODY, Direction, StateStore};
use moso_base::error::Result;
use moso_queue::base::codec::encode_value;
use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};

/// Maximum number of records in one step. Commits wait for those that need entries.
const STEP_RECORDS: usize = 1_000;

/// The records after this day and number are next.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Progress {
    Jobs(Option<(u16, u64)>),
    Tasks(Option<(u16, u64)>),
    Done,
}

impl StateStore {
    fn progress(&self) -> Result<Option<Progress>> {
        self.keyed(&[PROGRESS])?.map(|row| self.decoded(&row)).transpose()
    }

    pub(super) fn begin_indexes(&self, writes: &mut WriteBatch) -> Result<()> {
        if self.progress()?.is_none() {
            let progress =
                if self.stored_days(0..=u16::MAX)?.is_empty() { Progress::Done } else { Progress::Jobs(None) };
            writes.put_cf(self.family(BODY), [PROGRESS], encode_value(&progress));
        }
        Ok(())
    }

    /// Whether the indexes cover the whole archive.
    pub fn is_indexed(&self) -> Result<bool> {
        match self.progress()? {
            Some(progress) => Ok(progress == Progress::Done),
            None => Ok(self.stored_days(0..=u16::MAX)?.is_empty()),
        }
    }

    /// Indexes some more of the older records. Returns `false` if there was nothing to do.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Damaged`, `Read`, `Fatal`.
    pub fn index_more(&self) -> Result<bool> {
        let progress = self.progress()?;
        let (kind, after) = match progress {
            Some(Progress::Jobs(after)) => (EndedKind::Job, after),
            Some(Progress::Tasks(after)) => (EndedKind::Task, after),
            Some(Progress::Done) | None => return Ok(false),
        };
        let records = self.scan_ended(kind, after, STEP_RECORDS)?;
        let next = match (kind, records.continues_after().map(|(day, seq, _)| (*day, *seq))) {
            (EndedKind::Job, None) => Progress::Tasks(None),
            (EndedKind::Job, last) => Progress::Jobs(last),
            (EndedKind::Task, None) => Progress::Done,
            (EndedKind::Task, last) => Progress::Tasks(last),
        };
        let mut wanted = Vec::new();
        for (day, seq, record) in records {
            wanted.extend(self.indexed((day, kind, seq), &record)?.map(|_| (day, seq)));
        }
        let (known, mut edits, mut writes) = (self.known.lock(), Edits::new(self), WriteBatch::default());
        if self.progress()? != progress {
            return Ok(true);
        }
        // A commit may have deleted or replaced a record since it was read.
        for (day, seq) in wanted {
            for (_, record) in self.of_day((day, kind), seq..seq + 1, Direction::Up, 1)? {
                edits.add_record((day, kind, seq), &record, None)?;
            }
        }
        edits.write(&mut writes);
        writes.put_cf(self.family(BODY), [PROGRESS], encode_value(&next));
        self.write_as(writes, at_once())?;
        parking_lot::MutexGuard::unlock_fair(known);
        Ok(true)
    }
}
