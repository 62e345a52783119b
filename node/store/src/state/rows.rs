//! The machine's [rows](moso_queue::records::rows). They share the column family of the bodies, whose keys all begin with 0.

use super::{BODY, StateBatch, StateStore};
use crate::keys;
use bytes::Bytes;
use moso_base::error::Result;
use moso_queue::records::rows::Row;
use rocksdb::ReadOptions;
use std::ops::Range;

/// Version of stores that may have rows.
const FORMAT: u32 = 3;

/// Key and value.
pub type KeyedRow = (Vec<u8>, Bytes);

impl StateStore {
    pub fn keyed(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.get(BODY, key, "row", 0, &ReadOptions::default())
    }

    /// The first `limit` rows with these keys.
    pub fn first_keyed(&self, keys: Range<Vec<u8>>, limit: usize) -> Result<Vec<KeyedRow>> {
        self.read_keyed(keys, limit, false)
    }

    /// The last `limit` rows with these keys, the last first.
    pub fn last_keyed(&self, keys: Range<Vec<u8>>, limit: usize) -> Result<Vec<KeyedRow>> {
        self.read_keyed(keys, limit, true)
    }

    pub(super) fn read_keyed(&self, keys: Range<Vec<u8>>, limit: usize, backwards: bool) -> Result<Vec<KeyedRow>> {
        if keys.is_empty() || limit == 0 {
            return Ok(Vec::new());
        }
        let (mut iter, mut found) = (self.iter(BODY, &keys.start, &keys.end, ReadOptions::default()), Vec::new());
        if backwards {
            iter.seek_to_last()
        } else {
            iter.seek_to_first()
        }
        while let Some((key, value)) = iter.item() {
            found.push((key.to_vec(), Bytes::copy_from_slice(value)));
            match backwards {
                _ if found.len() == limit => break,
                true => iter.prev(),
                false => iter.next(),
            }
        }
        iter.status().map_err(|error| self.read_error("row", 0, error))?;
        Ok(found)
    }
}

impl StateBatch<'_> {
    pub fn change_row(&mut self, row: &Row) {
        self.deletions.bodies += u64::from(!matches!(row, Row::Put(..)));
        match row {
            Row::Put(key, value) => self.writes.put_cf(self.body, key, value),
            Row::Delete(key) => self.writes.delete_cf(self.body, key),
            Row::DeleteRange(keys) => self.writes.delete_range_cf(self.body, &keys.start, &keys.end),
        }
    }

    /// Keeps programs that do not know rows from opening the store.
    pub fn allow_rows(&mut self) {
        self.writes.put_cf(self.hot, keys::FORMAT, FORMAT.to_be_bytes());
    }
}
