//! Detects changes of files while the node runs.

use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

pub const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Identifies a file's content by modification time, length and inode, and by the time of any other change, such as
/// of a mode that made it unreadable.
type Stamp = Option<(SystemTime, u64, u64, (i64, i64))>;

/// Files, and their stamps when they were last read.
#[derive(Debug)]
pub struct Watched {
    files: Vec<PathBuf>,
    seen: Mutex<Vec<Stamp>>,
}

impl Watched {
    /// Watches files. Their present content counts as read.
    pub fn new<'a>(files: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let files: Vec<PathBuf> = files.into_iter().cloned().collect();
        let seen = Mutex::new(stamps(&files));
        Watched { files, seen }
    }

    /// Whether a file has changed since the last call. Call this before reading the files, so that no change is missed.
    pub fn changed(&self) -> bool {
        let now = stamps(&self.files);
        let mut seen = self.seen.lock();
        let changed = *seen != now;
        *seen = now;
        changed
    }

    /// Makes the files count as changed.
    pub fn forget(&self) {
        self.seen.lock().clear();
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    use std::os::unix::fs::MetadataExt;
    let stamp = |path: &Path| {
        let meta = std::fs::metadata(path).ok()?;
        Some((meta.modified().ok()?, meta.len(), meta.ino(), (meta.ctime(), meta.ctime_nsec())))
    };
    files.iter().map(|path| stamp(path)).collect()
}
