//! Copies of a segment's last block.
//!
//! Disks write whole blocks, so each write repeats the acknowledged batches in the block in which it begins, and a
//! power failure may destroy them. Therefore each write also copies its last block into one of the two blocks of the
//! segment's head, in turns, before the same sync. The next write touches neither that copy nor an earlier block.
//!
//! ```text
//! block of the head   head 28 | crc32c u32 | end of the last batch u64 | zeros 8 | the last block up to that end
//! ```
//!
//! Versions that make no copies leave zeros after the head, and ignore these bytes.
//!
//! A copy costs 4 KiB and one call for each sync. Beginning each write in a new block instead would use up files twenty
//! times as fast with small writes. A minimum time between syncs would gain nothing that can be measured.

use super::format::{BATCH_HEAD_BYTES, BLOCK, HEAD_BYTES, HEAD_USED, Head};
use crate::keys::{be_u32, be_u64};
use std::ops::Range;

const END_AT: usize = HEAD_USED + 4;
const COPY_AT: usize = 48;
/// The positions of the head's blocks.
pub const PLACES: [u64; 2] = [0, BLOCK as u64];

/// Whether the last block of a batch that ends here, before its padding, can be copied. A full block has no room beside
/// the head.
pub fn fits(end: u64) -> bool {
    (1..=BLOCK - COPY_AT).contains(&((end as usize).next_multiple_of(BATCH_HEAD_BYTES) % BLOCK))
}

/// A block of the head without its trailing zeros. `last` is the last block up to `end`, and [fits].
pub fn encode(head: &Head, end: u64, last: &[u8]) -> Vec<u8> {
    [&preface(head, end, last), last].concat()
}

/// What such a block has before `last`.
pub fn preface(head: &Head, end: u64, last: &[u8]) -> [u8; COPY_AT] {
    let mut bytes = [0; COPY_AT];
    bytes[..HEAD_USED].copy_from_slice(&head.encode_once());
    bytes[HEAD_USED..END_AT].copy_from_slice(&head.crc(end, last).to_be_bytes());
    bytes[END_AT..END_AT + 8].copy_from_slice(&end.to_be_bytes());
    bytes
}

/// The copy in a block of the head, and where it belongs; `None`: there is none, or its write was interrupted.
fn decode<'a>(head: &Head, block: &'a [u8]) -> Option<(usize, &'a [u8])> {
    let end = be_u64(block.get(END_AT..END_AT + 8)?);
    let last = block.get(COPY_AT..COPY_AT + end as usize % BLOCK)?;
    let is_good = end > HEAD_BYTES && head.crc(end, last) == be_u32(&block[HEAD_USED..END_AT]);
    is_good.then(|| (end as usize - last.len(), last))
}

/// A position up to which the segment was synced: the end of the older copy, since another write has begun after it.
pub fn synced_end(head: &Head, file: &[u8]) -> u64 {
    ends(head, file).min().flatten().unwrap_or(0)
}

/// The ends of the two copies.
pub fn ends(head: &Head, file: &[u8]) -> impl Iterator<Item = Option<u64>> {
    let end = |at: u64| decode(head, file.get(at as usize..)?.get(..BLOCK)?).map(|(at, last)| (at + last.len()) as u64);
    PLACES.map(end).into_iter()
}

/// Puts the copies in a file's head back in their places. Returns the places at which that changed something.
pub fn restore(head: &Head, file: &mut Vec<u8>) -> Vec<Range<usize>> {
    let blocks = file.chunks(BLOCK).take(PLACES.len());
    let copies: Vec<_> = blocks.filter_map(|block| decode(head, block)).map(|(at, last)| (at, last.to_vec())).collect();
    // A block that never reached the disk may be missing from the file, but no more than a write can have.
    let most = file.len() + 2 * moso_base::limits::LOG_WRITE_BYTES_MAX;
    let mut changed = Vec::new();
    for (at, last) in copies.into_iter().filter(|(at, _)| *at < most) {
        let place = at..at + last.len();
        if file.get(place.clone()) != Some(&last) {
            file.resize(file.len().max(place.end), 0);
            file[place.clone()].copy_from_slice(&last);
            changed.push(place);
        }
    }
    changed
}

/// Makes a file look as if a version without copies had written it.
pub fn erase(file: &mut [u8]) {
    file.chunks_mut(BLOCK).take(PLACES.len()).for_each(|block| block[HEAD_USED..].fill(0));
}
