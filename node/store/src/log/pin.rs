//! A handle that keeps a segment from being reused, and reads job bodies from it.

use super::format::{Head, slot_path};
use super::{direct, last_block};
use bytes::Bytes;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub type Pin = Arc<SegmentFile>;

/// The file of a segment. It is opened for each read, because a large backlog has thousands of them.
pub struct SegmentFile {
    pub number: u64,
    pub path: PathBuf,
    pub(super) slot: u32,
}

impl SegmentFile {
    pub(super) fn pin(dir: &Path, number: u64, slot: u32) -> Pin {
        Arc::new(SegmentFile { number, path: slot_path(dir, slot), slot })
    }

    pub fn read(&self, range: Range<usize>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; range.len()];
        File::open(&self.path)?.read_exact_at(&mut bytes, range.start as u64)?;
        Ok(bytes)
    }

    /// Reads bytes that are unlikely to be read again, past the page cache if possible.
    pub fn read_once(&self, range: Range<usize>) -> io::Result<Bytes> {
        match direct::read(&self.path, range.start as u64, range.len()) {
            Some(bytes) => Ok(bytes),
            None => self.read(range).map(Bytes::from),
        }
    }

    /// Reads again after a wrong checksum. This drops cached pages, which a direct write may have overtaken, and takes
    /// the last block from its copy if a power failure has torn it.
    pub fn reread(&self, range: Range<usize>) -> io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (File::open(&self.path)?, Vec::new());
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        file.read_to_end(&mut bytes)?;
        if let Some(head) = Head::decode(&bytes) {
            last_block::restore(&head, &mut bytes);
        }
        bytes.get(range).map(<[u8]>::to_vec).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}
