//! Direct I/O, which saves the work of the page cache. Writes consist of whole blocks of 4 KiB, as disks write them:
//! for a smaller write, a disk would read a block, change it and write it back. So a write repeats the batches in its
//! first block, which `last_block.rs` protects.

use super::format::BLOCK;
use super::space::Space;
use bytes::Bytes;
use moso_base::error::Result;
use nix::libc::O_DIRECT;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// A new file is filled with zeros in steps of this size, because a sync that makes a file longer costs more writes.
const FILL_BYTES: u64 = 256 << 10;
/// Filling writes everything twice, so it is done only while the average write is smaller than this.
const FILL_BELOW: usize = 32 << 10;
/// Maximum bytes of a direct write, to limit the buffer.
pub const DIRECT_BYTES_MAX: usize = 4 << 20;

/// The file to which the log is written.
#[derive(Default)]
pub struct Direct {
    /// `None`: the file system or the disk does not support direct I/O.
    file: Option<File>,
    /// Length of the file, and how long it usually becomes.
    filled: u64,
    segment_bytes: u64,
    /// The content so far of the block in which the next write begins.
    tail: Vec<u8>,
    /// Average size of recent writes.
    usual: usize,
    buffer: Vec<u8>,
    /// The last copy of the tail, and where its zeros begin.
    copy: Vec<u8>,
    copy_end: usize,
}

impl Direct {
    /// An instance that makes no direct writes.
    pub fn none() -> Direct {
        Direct::default()
    }

    /// Opens a file whose next write begins at a multiple of [`BLOCK`].
    pub fn open(path: &Path, segment_bytes: u64) -> Direct {
        let mut direct = Direct { segment_bytes, ..Direct::none() };
        let file = OpenOptions::new().read(true).write(true).custom_flags(O_DIRECT).open(path);
        // Some file systems open the file, but refuse direct reads.
        let reads = |file: &File, buffer: &mut Vec<u8>| file.read_at(aligned(buffer, BLOCK), 0).is_ok();
        direct.file = file.ok().filter(|file| reads(file, &mut direct.buffer));
        direct.filled = direct.file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |file| file.len());
        direct
    }

    /// Empties a buffer for about `bytes` bytes. Returns where they must begin in it to be written without a copy.
    pub fn prepare(&self, buffer: &mut Vec<u8>, bytes: usize) -> usize {
        buffer.clear();
        buffer.reserve(bytes + 3 * BLOCK);
        buffer.resize(buffer.as_ptr().align_offset(BLOCK), 0);
        buffer.extend_from_slice(&self.tail);
        buffer.len()
    }

    /// Writes the bytes of a prepared buffer, starting at `from`, to the file at `at`, after those of the last call.
    /// `false`: direct I/O is not possible.
    pub fn write(&mut self, space: &Space, buffer: &mut Vec<u8>, from: usize, at: u64) -> Result<bool> {
        let Some(file) = self.file.as_ref().filter(|_| !space.is_limited()) else { return Ok(false) };
        let (tail, bytes) = (self.tail.len(), buffer.len() - from);
        let (start, end) = (at - tail as u64, (at + bytes as u64).next_multiple_of(BLOCK as u64));
        self.usual = (self.usual * 7 + bytes) / 8;
        if end > self.filled && self.usual.max(bytes / 2) <= FILL_BELOW && !space.is_low() {
            let first = self.filled.next_multiple_of(BLOCK as u64);
            let filled = end.next_multiple_of(FILL_BYTES).min(self.segment_bytes).max(end);
            let zeros = aligned(&mut self.buffer, (filled - first) as usize);
            zeros.fill(0);
            // If that fails, so does the write itself, which waits for space.
            if space.write_once(file, zeros, first).is_ok() {
                self.filled = filled;
            }
        }
        buffer.resize(from - tail + (end - start) as usize, 0);
        let mut blocks = &buffer[from - tail..];
        // The buffer has moved if it had to grow.
        if blocks.as_ptr().align_offset(BLOCK) > 0 {
            let copy = aligned(&mut self.buffer, blocks.len());
            copy.copy_from_slice(blocks);
            blocks = copy;
        }
        let written = space.write_at(file, blocks, start);
        buffer.truncate(from + bytes);
        written.map(|()| true)
    }

    /// Writes one block at a multiple of [`BLOCK`]: the preface, the [tail](Direct::tail), and zeros. `false`: direct I/O
    /// is not possible.
    pub fn copy_tail(&mut self, space: &Space, preface: &[u8], at: u64) -> Result<bool> {
        let Some(file) = self.file.as_ref().filter(|_| !space.is_limited()) else { return Ok(false) };
        let block = aligned(&mut self.copy, BLOCK);
        let end = preface.len() + self.tail.len();
        block[..preface.len()].copy_from_slice(preface);
        block[preface.len()..end].copy_from_slice(&self.tail);
        block[end..std::mem::replace(&mut self.copy_end, end).max(end)].fill(0);
        space.write_at(file, block, at).map(|()| true)
    }

    /// The content so far of the block in which the next write begins.
    pub fn tail(&self) -> &[u8] {
        &self.tail
    }

    /// Records that these bytes now end the file's data, at `end`, whether they were written directly or not.
    pub fn wrote(&mut self, bytes: &[u8], end: u64) {
        let tail = end as usize % BLOCK;
        if bytes.len() >= tail {
            self.tail.clear();
        }
        self.tail.extend_from_slice(&bytes[bytes.len().saturating_sub(tail)..]);
        self.filled = self.filled.max(end);
    }
}

/// Whether the disk itself, not only the page cache, has these bytes at `at`. `false` if that cannot be found out.
pub fn is_on_disk(path: &Path, bytes: &[u8], at: u64) -> bool {
    read(path, at, bytes.len()).as_deref() == Some(bytes)
}

/// Reads past the page cache. `None`: direct I/O is not possible, the read has failed, or the file is too short.
pub fn read(path: &Path, at: u64, length: usize) -> Option<Bytes> {
    let file = OpenOptions::new().read(true).custom_flags(O_DIRECT).open(path).ok()?;
    let (before, mut buffer) = (at as usize % BLOCK, Vec::new());
    let blocks = aligned(&mut buffer, (before + length).next_multiple_of(BLOCK));
    let is_complete = file.read_at(blocks, at - before as u64).ok()? >= before + length;
    let start = buffer.as_ptr().align_offset(BLOCK) + before;
    is_complete.then(|| Bytes::from(buffer).slice(start..start + length))
}

/// The first part of the buffer whose address is aligned to a block.
fn aligned(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    if buffer.len() < bytes + BLOCK {
        buffer.resize(bytes + BLOCK, 0);
    }
    let skipped = buffer.as_ptr().align_offset(BLOCK);
    &mut buffer[skipped..skipped + bytes]
}

/// The content of a log file, without its padding of zeros and the copies of its last block. Tests use this to
/// plant damage.
pub fn written(path: &Path) -> Vec<u8> {
    let mut bytes = std::fs::read(path).expect("the log file can be read");
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    // A batch may end with zeros.
    let end = super::format::Head::decode(&bytes).map_or(end, |head| {
        let batches = std::iter::successors(Some(super::format::HEAD_BYTES), |at| Some(head.batch(&bytes, *at)?.1));
        end.max(batches.skip(1).last().unwrap_or(0) as usize)
    });
    bytes.truncate(end.next_multiple_of(super::format::BATCH_HEAD_BYTES));
    super::last_block::erase(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_any_length_stand_one_after_the_other() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        std::fs::write(&path, vec![7; 2 * BLOCK]).unwrap();
        let (buffered, mut direct) =
            (OpenOptions::new().write(true).open(&path).unwrap(), Direct::open(&path, 1 << 20));
        if direct.file.is_none() {
            assert!(
                !direct.write(&Space::default(), &mut vec![1; 16], 0, 2 * BLOCK as u64).unwrap(),
                "the caller must write"
            );
            return;
        }
        let (mut at, mut wanted) = (2 * BLOCK as u64, vec![7; 2 * BLOCK]);
        for (number, length) in [16, 480, 16, 1_600, 512, 32, 70_000, 48, 300_000, 200_000, 16].into_iter().enumerate()
        {
            let bytes: Vec<u8> = (0..length).map(|byte| (byte * 31 + number) as u8).collect();
            match number % 3 {
                2 => buffered.write_all_at(&bytes, at).unwrap(),
                // Expected in time, or not.
                expected => {
                    let mut buffer = Vec::new();
                    let from = direct.prepare(&mut buffer, length * expected);
                    buffer.extend(&bytes);
                    assert!(direct.write(&Space::default(), &mut buffer, from, at).unwrap());
                    assert!(buffer[from..] == bytes);
                }
            }
            wanted.extend(&bytes);
            at += length as u64;
            direct.wrote(&bytes, at);
            assert!(std::fs::read(&path).unwrap().starts_with(&wanted), "{number}");
            let start = at - length as u64;
            assert!(is_on_disk(&path, &bytes, start) && !is_on_disk(&path, &bytes, start + 1), "{number}");
        }
        assert!(std::fs::read(&path).unwrap()[wanted.len()..].iter().all(|byte| *byte == 0));
    }
}
