//! The machine's [rows](moso_queue::records::rows). They share the column family of the bodies, whose keys all begin with 0.

use super::{BODY, Portion, StateBatch, StateStore};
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

    /// Like [`first_keyed`](Self::first_keyed), for rows that may be large.
    pub fn scan_keyed(&self, keys: Range<Vec<u8>>, limit: usize) -> Result<Portion<KeyedRow>> {
        let mut found = Portion::new(limit);
        if !found.is_full() {
            self.visit_keyed(keys, false, |key, row| {
                found.push((key.to_vec(), Bytes::copy_from_slice(row)), row.len())
            })?;
        }
        Ok(found)
    }

    pub(super) fn read_keyed(&self, keys: Range<Vec<u8>>, limit: usize, backwards: bool) -> Result<Vec<KeyedRow>> {
        let mut found = Vec::new();
        if limit > 0 {
            self.visit_keyed(keys, backwards, |key, value| {
                found.push((key.to_vec(), Bytes::copy_from_slice(value)));
                found.len() < limit
            })?;
        }
        Ok(found)
    }

    /// Calls `f` with the key and value of these rows, until it returns `false`.
    pub(super) fn visit_keyed(
        &self,
        keys: Range<Vec<u8>>,
        backwards: bool,
        mut f: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut iter = self.iter(BODY, &keys.start, &keys.end, ReadOptions::default());
        if backwards {
            iter.seek_to_last()
        } else {
            iter.seek_to_first()
        }
        while let Some((key, value)) = iter.item() {
            let goes_on = f(key, value);
            match backwards {
                _ if !goes_on => break,
                true => iter.prev(),
                false => iter.next(),
            }
        }
        iter.status().map_err(|error| self.read_error("row", 0, error))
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
