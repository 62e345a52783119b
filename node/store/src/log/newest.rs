//! Records the number of the newest segment. Each segment lists the older ones, but nothing else would miss the newest.
//!
//! The file is never synced, and a failure to write it is ignored: an older number, or none, only proves less.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const FILE: &str = "NEWEST";

/// Call this once the segment's first batch is on disk.
pub fn record(dir: &Path, number: u64) {
    let file = File::options().write(true).create(true).truncate(false).open(dir.join(FILE));
    let _ = file.and_then(|file| file.write_all_at(&[number, !number].map(u64::to_be_bytes).concat(), 0));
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
