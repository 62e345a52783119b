//! A handle that keeps a segment from being reused, and reads job bodies from it.

use super::format::{Head, slot_path};
use super::{direct, last_block};
use bytes::Bytes;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

pub type Pin = Arc<SegmentFile>;

/// Maximum number of files that a process keeps open for reading bodies. A large backlog has thousands of segments, but
/// its jobs are leased from a few at a time.
const OPEN_MAX: usize = 16;
/// These files, the oldest first.
static OPEN: Mutex<VecDeque<Arc<File>>> = Mutex::new(VecDeque::new());

/// The file of a segment.
pub struct SegmentFile {
    pub number: u64,
    pub path: PathBuf,
    pub(super) slot: u32,
    /// Its entry in [`OPEN`].
    file: Mutex<Weak<File>>,
}

impl Drop for SegmentFile {
    /// The file may be deleted next, and its space is freed only if it is closed.
    fn drop(&mut self) {
        if let Some(file) = self.file.get_mut().upgrade() {
            OPEN.lock().retain(|other| !Arc::ptr_eq(other, &file));
        }
    }
}

impl SegmentFile {
    pub(super) fn pin(dir: &Path, number: u64, slot: u32) -> Pin {
        Arc::new(SegmentFile { number, path: slot_path(dir, slot), slot, file: Mutex::new(Weak::new()) })
    }

    fn open(&self) -> io::Result<Arc<File>> {
        let mut known = self.file.lock();
        if let Some(file) = known.upgrade() {
            return Ok(file);
        }
        let file = Arc::new(File::open(&self.path)?);
        *known = Arc::downgrade(&file);
        let mut open = OPEN.lock();
        if open.len() == OPEN_MAX {
            open.pop_front();
        }
        open.push_back(file.clone());
        Ok(file)
    }

    pub fn read(&self, range: Range<usize>) -> io::Result<Vec<u8>> {
        read_range(&*self.open()?, range)
    }

    /// Reads bytes that are unlikely to be read again, past the page cache if possible. This opens the file anew, so
    /// that a scrub notices if it is gone.
    pub fn read_once(&self, range: Range<usize>) -> io::Result<Bytes> {
        match direct::read(&self.path, range.start as u64, range.len()) {
            Some(bytes) => Ok(bytes),
            None => read_range(&File::open(&self.path)?, range).map(Bytes::from),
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

fn read_range(file: &File, range: Range<usize>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; range.len()];
    file.read_exact_at(&mut bytes, range.start as u64)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_files_stay_open_and_none_outlasts_its_pin() {
        let dir = tempfile::tempdir().unwrap();
        let pins: Vec<Pin> = (0..3 * OPEN_MAX as u32).map(|slot| SegmentFile::pin(dir.path(), 1, slot)).collect();
        pins.iter().for_each(|pin| std::fs::write(&pin.path, [0, pin.slot as u8]).unwrap());
        for pin in pins.iter().chain(&pins) {
            assert_eq!(pin.read(1..2).unwrap(), [pin.slot as u8]);
        }
        let file = pins[0].open().unwrap();
        assert!(Arc::ptr_eq(&file, &pins[0].open().unwrap()));
        drop(file);
        let files: Vec<Weak<File>> = pins.iter().map(|pin| pin.file.lock().clone()).collect();
        let open = || files.iter().filter(|file| file.strong_count() > 0).count();
        assert!(open() <= OPEN_MAX);
        drop(pins);
        assert_eq!(open(), 0);
    }
}
