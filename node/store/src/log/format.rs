//! The format of a log segment.
//!
//! ```text
//! head    two copies, in different pages: magic 8 | number u64 | salt u64 | crc32c u32
//!         | a copy of the last block (last_block.rs)
//! batch   marker u32 | length u32 | crc32c u32 of the items | crc32c u32 of the length | items
//!         | zeros up to a multiple of 16
//!
//! items   kind u8 | shard u16 | …
//!         1 hard state   term u64 | vote u64 | commit u64
//!         2 cut          index u64 | term u64
//!         3 entry        index u64 | length u32 | value (value.rs); replaces all entries from this index on
//!         4 dropped      index u64: drops the entries from here on
//!         5 removed      drops the shard
//!         6 moved        as 3, but copied from an older segment, and replaces nothing
//!         7 shard        index u64: the last entry. Only in a segment's first batch: other shards were dropped
//!         8 segment      number u64 | end u64, shard 0: an older segment with entries that are still needed.
//!                        With the segment's own number it means nothing, and pads a batch
//! ```
//!
//! A batch is one write with one sync, so either all of it is there or it was never acknowledged. Its checksums include
//! the segment's salt and the batch's position. So neither remains of an earlier use of the file nor anything a user
//! has sent can pass for a batch. The length has its own checksum, which makes searching for batches cheap.

use crate::crc::Sum;
use crate::keys::{be_u32, be_u64};
use crate::value;
use bytes::BufMut;
use raft::eraftpb::Entry;
use std::path::{Path, PathBuf};

/// Disks and the page cache write in blocks of this size.
pub const BLOCK: usize = 4_096;
/// Size of the head. The first batch follows it.
pub const HEAD_BYTES: u64 = 8_192;
/// Position of the head's second copy.
const HEAD_COPY_AT: usize = BLOCK;
/// Size of a batch's head. Batches are aligned to it.
pub const BATCH_HEAD_BYTES: usize = 16;

/// Version of the format. Others are refused.
pub const FORMAT: u8 = 1;

/// Ends with the version.
const MAGIC: [u8; 8] = *b"mosolog\x01";
const MARKER: u32 = 0x9d0c_a7e5;
/// Bytes of one copy of the head.
pub const HEAD_USED: usize = 28;

const _: () = assert!(MAGIC[7] == FORMAT);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Number of the segment, which rises by one with each.
    pub number: u64,
    /// Random. Tells blocks of this segment from older ones in a file that is used again.
    pub salt: u64,
}

impl Head {
    /// One of the two copies.
    pub fn encode_once(&self) -> [u8; HEAD_USED] {
        let mut head = [0; HEAD_USED];
        head[..24].copy_from_slice([MAGIC, self.number.to_be_bytes(), self.salt.to_be_bytes()].as_flattened());
        let crc = crc32c::crc32c(&head[..24]);
        head[24..].copy_from_slice(&crc.to_be_bytes());
        head
    }

    pub fn encode(&self) -> Vec<u8> {
        let head = self.encode_once();
        let mut block = vec![0; HEAD_BYTES as usize];
        block[..HEAD_USED].copy_from_slice(&head);
        block[HEAD_COPY_AT..][..HEAD_USED].copy_from_slice(&head);
        block
    }

    /// Reads a file's head. `None`: it was never used, or both copies are damaged.
    pub fn decode(file: &[u8]) -> Option<Head> {
        [0, HEAD_COPY_AT].into_iter().find_map(|at| {
            let head = file.get(at..at + HEAD_USED)?;
            let good = head[..8] == MAGIC && crc32c::crc32c(&head[..24]) == be_u32(&head[24..]);
            good.then(|| Head { number: be_u64(&head[8..16]), salt: be_u64(&head[16..24]) })
        })
    }

    /// The version in a file without a valid head, if a newer version wrote it.
    pub fn newer_format(file: &[u8]) -> Option<u8> {
        [0, HEAD_COPY_AT].into_iter().find_map(|at| {
            let (name, format) = file.get(at..at + MAGIC.len())?.split_at(MAGIC.len() - 1);
            (name == &MAGIC[..MAGIC.len() - 1] && format[0] > FORMAT).then_some(format[0])
        })
    }

    /// Whether a file was never used, and contains only zeros.
    pub fn is_blank(file: &[u8]) -> bool {
        file.iter().take(HEAD_BYTES as usize).all(|byte| *byte == 0)
    }

    /// Whether both copies of the head are undamaged.
    pub fn is_twice(file: &[u8]) -> bool {
        let copies = [file.get(..HEAD_USED), file.get(HEAD_COPY_AT..HEAD_COPY_AT + HEAD_USED)];
        copies.into_iter().all(|copy| copy.is_some_and(|copy| Head::decode(copy).is_some()))
    }

    /// The checksum of items at this position.
    pub fn crc(&self, at: u64, items: &[u8]) -> u32 {
        crc32c::crc32c_append(self.crc_of_place(at), items)
    }

    fn crc_of_place(&self, at: u64) -> u32 {
        crc32c::crc32c([self.number, self.salt, at].map(u64::to_be_bytes).as_flattened())
    }

    /// Fills in the head of a batch, for which `batch` begins with an empty one.
    pub fn seal(&self, at: u64, batch: &mut Vec<u8>) {
        self.seal_from(at, batch, 0, &[]);
    }

    /// Like [`Head::seal`], for a batch that begins at `from` in a buffer. `summed`: parts of the buffer with known
    /// checksums, in order and by their ends.
    pub(super) fn seal_from(&self, at: u64, buffer: &mut Vec<u8>, from: usize, summed: &[(usize, Sum)]) {
        let place = self.crc_of_place(at);
        let (crc, rest) = summed.iter().fold((place, from + BATCH_HEAD_BYTES), |(crc, start), (end, sum)| {
            (sum.after(crc32c::crc32c_append(crc, &buffer[start..end - sum.bytes])), *end)
        });
        let crc = crc32c::crc32c_append(crc, &buffer[rest..]);
        let batch = &mut buffer[from..];
        let length = (batch.len() - BATCH_HEAD_BYTES) as u32;
        batch[..4].copy_from_slice(&MARKER.to_be_bytes());
        batch[4..8].copy_from_slice(&length.to_be_bytes());
        let length_crc = crc32c::crc32c_append(place, &length.to_be_bytes());
        batch[8..12].copy_from_slice(&crc.to_be_bytes());
        batch[12..16].copy_from_slice(&length_crc.to_be_bytes());
        let padded = batch.len().next_multiple_of(BATCH_HEAD_BYTES);
        buffer.resize(from + padded, 0);
    }

    /// Size of the items that follow a batch's head at `at`; `None`: it does not belong to this segment.
    pub fn length(&self, head: &[u8], at: u64) -> Option<usize> {
        let good = be_u32(&head[..4]) == MARKER && self.crc(at, &head[4..8]) == be_u32(&head[12..16]);
        good.then(|| be_u32(&head[4..8]) as usize)
    }

    /// Whether a batch was begun at `at`, complete or not.
    pub fn begins(&self, file: &[u8], at: u64) -> bool {
        let head = file.get(at as usize..).and_then(|rest| rest.get(..BATCH_HEAD_BYTES));
        head.is_some_and(|head| self.length(head, at).is_some())
    }

    /// The items of the batch at `at`, and the position of the next one; `None`: there is no complete batch.
    pub fn batch<'a>(&self, file: &'a [u8], at: u64) -> Option<(&'a [u8], u64)> {
        let from = usize::try_from(at).ok()?;
        let head = file.get(from..from.checked_add(BATCH_HEAD_BYTES)?)?;
        let length = self.length(head, at)?;
        let begin = from + BATCH_HEAD_BYTES;
        let items = file.get(begin..begin.checked_add(length)?)?;
        let next = (begin + items.len()).next_multiple_of(BATCH_HEAD_BYTES);
        (self.crc(at, items) == be_u32(&head[8..12])).then_some((items, next as u64))
    }
}

/// An item in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    HardState(u64, u64, u64),
    /// The log was truncated up to this index and term.
    Cut(u64, u64),
    Entry(u64, &'a [u8]),
    /// The entries from this index on were dropped.
    Dropped(u64),
    /// The shard was removed.
    Removed,
    Moved(u64, &'a [u8]),
    /// Index of the shard's last entry.
    Shard(u64),
    /// Number and end of an older segment.
    Segment(u64, u64),
}

impl Item<'_> {
    /// Bytes of an entry's item besides its value.
    pub const OVERHEAD: usize = 15;

    pub fn encode(&self, shard: u16, out: &mut Vec<u8>) {
        let (kind, numbers, value): (u8, &[u64], _) = match self {
            Item::HardState(term, vote, commit) => (1, &[*term, *vote, *commit], None),
            Item::Cut(index, term) => (2, &[*index, *term], None),
            Item::Entry(index, value) => (3, &[*index], Some(value)),
            Item::Dropped(index) => (4, &[*index], None),
            Item::Removed => (5, &[], None),
            Item::Moved(index, value) => (6, &[*index], Some(value)),
            Item::Shard(last) => (7, &[*last], None),
            Item::Segment(number, end) => (8, &[*number, *end], None),
        };
        out.put_u8(kind);
        out.put_u16(shard);
        numbers.iter().for_each(|number| out.put_u64(*number));
        if let Some(value) = value {
            out.put_u32(value.len() as u32);
            out.put_slice(value);
        }
    }

    /// Appends an entry as an [`Item::Entry`]. Returns the size of its value, or why it cannot be stored.
    pub(super) fn encode_entry(
        shard: u16,
        entry: &Entry,
        payload: Option<Sum>,
        out: &mut Vec<u8>,
    ) -> Result<usize, &'static str> {
        let at = out.len();
        Item::Entry(entry.index, &[]).encode(shard, out);
        let start = out.len();
        value::encode_summed(&value::entry_key(shard, entry.index), entry, payload, out)
            .inspect_err(|_| out.truncate(at))?;
        let bytes = out.len() - start;
        out[start - 4..start].copy_from_slice(&(bytes as u32).to_be_bytes());
        Ok(bytes)
    }

    /// Removes the first item. Returns it with its shard; `None`: the bytes are not a valid item.
    pub fn decode<'a>(rest: &mut &'a [u8]) -> Option<(u16, Item<'a>)> {
        fn bytes<'a>(rest: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
            let (taken, left) = rest.split_at_checked(count)?;
            *rest = left;
            Some(taken)
        }
        let number = |rest: &mut &'a [u8]| Some(be_u64(bytes(rest, 8)?));
        let value = |rest: &mut &'a [u8]| {
            let length = be_u32(bytes(rest, 4)?);
            bytes(rest, length as usize)
        };
        let head = bytes(rest, 3)?;
        let item = match head[0] {
            1 => Item::HardState(number(rest)?, number(rest)?, number(rest)?),
            2 => Item::Cut(number(rest)?, number(rest)?),
            3 => Item::Entry(number(rest)?, value(rest)?),
            4 => Item::Dropped(number(rest)?),
            5 => Item::Removed,
            6 => Item::Moved(number(rest)?, value(rest)?),
            7 => Item::Shard(number(rest)?),
            8 => Item::Segment(number(rest)?, number(rest)?),
            _ => return None,
        };
        Some((u16::from_be_bytes([head[1], head[2]]), item))
    }
}

/// The file that holds the segment in this slot.
pub fn slot_path(dir: &Path, slot: u32) -> PathBuf {
    dir.join(format!("{slot:06}.seg"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Head = Head { number: 7, salt: 0x0123_4567_89ab_cdef };

    #[test]
    fn a_head_survives_in_either_copy() {
        let block = HEAD.encode();
        assert_eq!(Head::decode(&block), Some(HEAD));
        for damaged in [0..HEAD_COPY_AT, HEAD_COPY_AT..block.len()] {
            let mut block = block.clone();
            block[damaged].fill(0xff);
            assert_eq!(Head::decode(&block), Some(HEAD));
        }
        assert_eq!(Head::decode(&block[HEAD_COPY_AT + 1..]), None);
        assert_eq!(Head::decode(&[]), None);
    }

    #[test]
    fn a_batch_is_read_only_where_it_was_written() {
        let mut batch = vec![0; BATCH_HEAD_BYTES];
        let items = [
            (1, Item::HardState(1, 2, 3)),
            (2, Item::Cut(4, 5)),
            (3, Item::Entry(6, b"value")),
            (4, Item::Dropped(7)),
            (5, Item::Removed),
            (6, Item::Moved(8, b"")),
            (7, Item::Shard(9)),
            (0, Item::Segment(10, 11)),
        ];
        items.iter().for_each(|(shard, item)| item.encode(*shard, &mut batch));
        HEAD.seal(32, &mut batch);
        let mut file = vec![0; 32];
        file.extend(&batch);
        let (mut read, next) = HEAD.batch(&file, 32).unwrap();
        assert_eq!(next, file.len() as u64);
        let mut found = Vec::new();
        while !read.is_empty() {
            found.push(Item::decode(&mut read).unwrap());
        }
        assert_eq!(found, items);
        let other = Head { salt: 1, ..HEAD };
        assert_eq!(other.batch(&file, 32), None, "an earlier use of the file");
        assert_eq!(HEAD.batch(&file[16..], 16), None, "another place");
        for at in 32..file.len() {
            let mut file = file.clone();
            file[at] ^= 0x40;
            // The checksums do not cover the zeros after the items.
            let padding = at >= 32 + BATCH_HEAD_BYTES + (batch.len() - BATCH_HEAD_BYTES) - 15;
            assert!(HEAD.batch(&file, 32).is_none() || padding, "{at}");
        }
        for length in 0..batch.len() {
            let _ = HEAD.batch(&file[..32 + length], 32);
            let _ = Item::decode(&mut &batch[length..]);
        }
    }
}
