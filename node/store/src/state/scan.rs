//! Reads the task of an ended job, and the records for which the machine defines the keys (the meta group's).

use super::packs::Direction;
use super::{HOT, StateBatch, StateStore};
use crate::keys::{self, EndedKind};
use bytes::Bytes;
use moso_base::error::Result;
use moso_queue::records::rows;
use rocksdb::ReadOptions;
use std::ops::RangeInclusive;

impl StateStore {
    /// The ended task with the highest number below `seq`. If `seq` is an ended job, that is its task.
    pub fn ended_task_before(&self, seq: u64, days: RangeInclusive<u16>) -> Result<Option<(u64, Bytes)>> {
        let workflow = self.last_keyed(rows::ended_workflow(0)..rows::ended_workflow(seq), 1)?.pop();
        let mut best = workflow.map(|(key, record)| (rows::last_number(&key), record));
        for day in self.stored_days(days)? {
            best = best.max(self.of_day((day, EndedKind::Task), 0..seq, Direction::Down, 1)?.pop());
        }
        Ok(best)
    }

    /// All records for which the machine defines the keys.
    pub fn records(&self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut iter = self.iter(HOT, &[keys::PREFIX_RECORD], &[keys::PREFIX_RECORD + 1], ReadOptions::default());
        iter.seek_to_first();
        let mut found = Vec::new();
        while let Some((key, value)) = iter.item() {
            found.push((key[1..].to_vec(), value.to_vec()));
            iter.next();
        }
        iter.status().map_err(|error| self.read_error("record", 0, error))?;
        Ok(found)
    }
}

impl StateBatch<'_> {
    /// Stores a record for which the machine defines the key.
    pub fn put_record(&mut self, key: &[u8], value: &[u8]) {
        self.writes.put_cf(self.hot, keys::record_key(key), value);
    }

    /// Deletes such a record.
    pub fn delete_record(&mut self, key: &[u8]) {
        self.writes.delete_cf(self.hot, keys::record_key(key));
    }
}
