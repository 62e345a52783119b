//! Writes to a disk that may be full. A write that finds no space is repeated, with the same bytes at the same place,
//! once there is some. Nothing is acknowledged before it is complete and synced, and after a crash a partial write
//! counts as an incomplete batch.

use moso_base::error::{Error, Result};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Frees space on a full disk.
pub trait SpaceReclaimer: Send + Sync {
    /// A write found the disk full for the `tries`-th time. Returns `true` once there may be space, or `false` if
    /// waiting is useless. May block for long; it runs on the thread that writes the log.
    fn disk_is_full(&self, tries: u32) -> bool;

    /// Whether space is so short that unused files should be deleted.
    fn disk_is_low(&self) -> bool {
        false
    }

    /// Whether bodies are being moved to free space. Their old files are then deleted, even if there is enough again.
    fn is_cleaning(&self) -> bool {
        false
    }
}

/// Writes that wait for space.
#[derive(Default)]
pub struct Space {
    reclaimer: Option<Arc<dyn SpaceReclaimer>>,
    /// Bytes that can still be written, for tests.
    #[cfg(test)]
    left: std::sync::Mutex<Option<u64>>,
}

impl Space {
    pub fn new(reclaimer: Arc<dyn SpaceReclaimer>) -> Self {
        Space {
            reclaimer: Some(reclaimer),
            #[cfg(test)]
            left: std::sync::Mutex::default(),
        }
    }

    pub fn is_low(&self) -> bool {
        self.reclaimer.as_ref().is_some_and(|reclaimer| reclaimer.disk_is_low())
    }

    pub fn is_cleaning(&self) -> bool {
        self.reclaimer.as_ref().is_some_and(|reclaimer| reclaimer.is_cleaning())
    }

    /// Repeats `write` while the disk is full and `reclaimer` can free space.
    ///
    /// # Errors
    /// `Fatal` if the disk stays full, or for any other error.
    pub fn retrying<T>(&self, what: &'static str, mut write: impl FnMut() -> io::Result<T>) -> Result<T> {
        for tries in 1.. {
            match write() {
                Ok(done) => return Ok(done),
                Err(error) if !is_full(&error) => return Err(Error::fatal(what, error)),
                Err(error) => {
                    if u32::is_power_of_two(tries) {
                        tracing::warn!(%error, what, tries, "the disk is full");
                    }
                    if !self.reclaimer.as_ref().is_some_and(|reclaimer| reclaimer.disk_is_full(tries)) {
                        let reason =
                            format!("{error}; free some disk space, then start the node again: nothing is lost");
                        return Err(Error::fatal(what, reason));
                    }
                }
            }
        }
        unreachable!("the loop ends by returning")
    }

    /// Writes all of `bytes` at `at`.
    pub fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> Result<()> {
        self.retrying("writing the Raft log", || self.write_once(file, bytes, at))
    }

    /// Writes without waiting for space.
    #[cfg(not(test))]
    pub fn write_once(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        file.write_all_at(bytes, at)
    }

    #[cfg(test)]
    pub fn write_once(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut left = self.left.lock().unwrap();
        let fits = left.map_or(bytes.len(), |left| bytes.len().min(left as usize));
        file.write_all_at(&bytes[..fits], at)?;
        *left = left.map(|left| left - fits as u64);
        if fits < bytes.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Whether tests limit what can be written, byte by byte.
    pub fn is_limited(&self) -> bool {
        #[cfg(test)]
        return self.left.lock().unwrap().is_some();
        #[cfg(not(test))]
        false
    }

    /// Limits how many more bytes can be written; `None`: no limit.
    #[cfg(test)]
    pub fn leave(&self, bytes: Option<u64>) {
        *self.left.lock().unwrap() = bytes;
    }
}

/// Whether the disk or the user's quota is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
