//! What tells a file from another one of the same name, and from what it was before.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::time::{SystemTime, UNIX_EPOCH};

/// 0 stands for what is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    /// Unix ms.
    pub modified_ms: u64,
    /// Stays when the file is renamed, and is the same on all machines that tell when it was created. For an object in
    /// a bucket, it stands for the version.
    pub identity: u64,
    /// Device and inode. They only mean something here and now, and are not stored.
    pub place: (u64, u64),
}

impl Stamp {
    pub fn of(file: &Metadata) -> Stamp {
        let since_1970 = |time: std::io::Result<SystemTime>| time.ok()?.duration_since(UNIX_EPOCH).ok();
        // A new file often gets the inode of one that was just deleted.
        let identity =
            since_1970(file.created()).map_or(0, |created| created.as_nanos() as u64 ^ file.ino().rotate_left(32));
        let modified_ms = since_1970(file.modified()).map_or(0, |modified| modified.as_millis() as u64);
        Stamp { modified_ms, identity, place: (file.dev(), file.ino()) }
    }

    /// Whether the file was written between the two. A copy on another file system may have whole seconds only.
    pub fn differs_from(self, other: Stamp) -> bool {
        let times = [self.modified_ms, other.modified_ms];
        let unit = if times.iter().any(|ms| ms % 1_000 == 0) { 1_000 } else { 1 };
        !times.contains(&0) && times[0] / unit != times[1] / unit
    }
}

/// The version of an object with this ETag.
pub(crate) fn of_tag(tag: &str) -> u64 {
    digest(&[tag.trim_start_matches("W/").trim_matches('"')])
}

pub(crate) fn are_other_versions(one: u64, other: u64) -> bool {
    one != 0 && other != 0 && one != other
}

/// A number that stands for these texts, in every version of moso.
pub(crate) fn digest(texts: &[impl AsRef<str>]) -> u64 {
    let mut sum = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    texts.iter().flat_map(|text| [text.as_ref().as_bytes(), b"\0"]).for_each(|bytes| sum.update(bytes));
    sum.finish().as_ref()[..8].iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
}
