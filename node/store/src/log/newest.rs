//! Records the number of the newest segment. Each segment lists the older ones, but nothing else would miss the newest.
//!
//! A start relies on the number when it ignores a file without a header, so an outdated one must not remain.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const FILE: &str = "NEWEST";

/// Call this once the segment's first batch is on disk, and before that is acknowledged.
pub fn record(dir: &Path, number: u64) -> std::io::Result<()> {
    let (path, bytes) = (dir.join(FILE), [number, !number].map(u64::to_be_bytes).concat());
    let file = File::options().write(true).create(true).truncate(false).open(&path);
    match file.and_then(|file| file.write_all_at(&bytes, 0).and_then(|()| file.sync_data())) {
        // No number only proves less.
        Err(_) if path.exists() => fs::remove_file(path).and_then(|()| crate::folders::sync_folder(dir)),
        _ => Ok(()),
    }
}

/// A segment that has existed, or 0.
pub fn recorded(dir: &Path) -> u64 {
    match fs::read(dir.join(FILE)).unwrap_or_default().as_chunks() {
        ([number, check], _) if u64::from_be_bytes(*number) == !u64::from_be_bytes(*check) => {
            u64::from_be_bytes(*number)
        }
        _ => 0,
    }
}
