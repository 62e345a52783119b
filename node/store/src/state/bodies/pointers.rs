//! The rows that say where bodies are in the log. Neighbouring numbers share a row, because RocksDB's cost depends more
//! on the number of rows than on their size.
//!
//! ```text
//! for each body, by number:  seq % 32 u8 | segment u64 | offset u32 | length u32 | crc32c u32
//! ```

use crate::keys::{self, be_u32, be_u64};
use crate::state::{BODY, StateStore};
use bytes::BufMut;
use moso_base::error::{Error, Result};
use rocksdb::ReadOptions;
use std::ops::{Range, RangeInclusive};

/// Numbers that share a row. Deleting one body rewrites its row, which this keeps smaller than a typical body.
pub const ROW_SEQS: u64 = 32;
const POINTER_BYTES: usize = 21;
const WHAT: &str = "body pointer";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pointer {
    pub seq: u64,
    pub segment: u64,
    pub offset: u32,
    pub bytes: u32,
    pub crc: u32,
}

impl Pointer {
    pub fn range(&self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.bytes as usize
    }
}

/// Indexed by [`place`].
pub type Row = [Option<Pointer>; ROW_SEQS as usize];

pub fn place(seq: u64) -> usize {
    (seq % ROW_SEQS) as usize
}

pub fn key(row: u64) -> [u8; 9] {
    keys::seq_key(keys::PREFIX_POINTERS, row)
}

pub fn encode(row: &Row) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(row.len() * POINTER_BYTES);
    for pointer in row.iter().flatten() {
        bytes.put_u8(place(pointer.seq) as u8);
        bytes.put_u64(pointer.segment);
        bytes.put_u32(pointer.offset);
        bytes.put_u32(pointer.bytes);
        bytes.put_u32(pointer.crc);
    }
    bytes
}

fn decode(number: u64, bytes: &[u8]) -> Option<Row> {
    let mut row: Row = [None; ROW_SEQS as usize];
    let (pointers, rest) = bytes.as_chunks::<POINTER_BYTES>();
    for bytes in pointers {
        *row.get_mut(usize::from(bytes[0]))? = Some(Pointer {
            seq: number.checked_mul(ROW_SEQS)? | u64::from(bytes[0]),
            segment: be_u64(&bytes[1..9]),
            offset: be_u32(&bytes[9..13]),
            bytes: be_u32(&bytes[13..17]),
            crc: be_u32(&bytes[17..]),
        });
    }
    rest.is_empty().then_some(row)
}

impl StateStore {
    /// The row that has, or would have, the pointer for `seq`.
    pub(super) fn pointer_row(&self, seq: u64) -> Result<Row> {
        let found = self.db.get_pinned_cf(self.family(BODY), key(seq / ROW_SEQS));
        let found = found.map_err(|error| self.read_error(WHAT, seq, error))?;
        decode(seq / ROW_SEQS, found.as_deref().unwrap_or_default()).ok_or_else(|| self.malformed(seq))
    }

    /// Calls `f` with the pointers of each row that covers some of `seqs`, while it returns `true`.
    pub(super) fn scan_pointers(
        &self,
        seqs: RangeInclusive<u64>,
        mut f: impl FnMut(Vec<Pointer>) -> Result<bool>,
    ) -> Result<()> {
        let ((first, last), mut options) = (seqs.into_inner(), ReadOptions::default());
        options.fill_cache(false);
        let mut iter = self.iter(BODY, &key(first / ROW_SEQS), &key(last / ROW_SEQS + 1), options);
        iter.seek_to_first();
        while let Some((key, value)) = iter.item() {
            let row = key[1..].try_into().ok().and_then(|number| decode(u64::from_be_bytes(number), value));
            if !f(row.ok_or_else(|| self.malformed(first))?.into_iter().flatten().collect())? {
                break;
            }
            iter.next();
        }
        iter.status().map_err(|error| self.read_error(WHAT, first, error))
    }

    fn malformed(&self, seq: u64) -> Error {
        self.noted(Error::damaged(self.shard, WHAT, seq, "the row is malformed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointer_rows_keep_their_stored_format() {
        let mut row: Row = [None; ROW_SEQS as usize];
        row[0] = Some(Pointer { seq: 0x2040, segment: 0x0304, offset: 0x0506, bytes: 0x0708, crc: 0x090a_0b0c });
        row[31] = Some(Pointer { seq: 0x205f, segment: 1 << 56, offset: 2 << 24, bytes: 3 << 24, crc: 4 });
        let first: [u8; 21] = [0, 0, 0, 0, 0, 0, 0, 3, 4, 0, 0, 5, 6, 0, 0, 7, 8, 9, 10, 11, 12];
        let last: [u8; 21] = [31, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 4];
        let mut stored = [first, last].concat();
        assert_eq!(key(0x205f / ROW_SEQS), [0xff, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(encode(&row), stored);
        assert_eq!(decode(0x0102, &stored), Some(row));

        assert_eq!(decode(0x0102, &stored[..41]), None, "a truncated pointer");
        stored[21] = 32;
        assert_eq!(decode(0x0102, &stored), None, "a place outside the row");
    }
}
