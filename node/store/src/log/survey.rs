//! Examines every file of a stopped node's log. Unlike [`super::SegmentLog::open`], it does not stop at the first
//! error, but reports all damage.

use super::format::{HEAD_BYTES, Head, slot_path};
use super::recover::{batch_behind, needed, slots};
use super::{last_block, tail};
use moso_base::error::{Error, Result};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Role of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// The newest segment, with its number.
    Newest(u64),
    /// An older segment with entries that are still needed, and its number.
    Needed(u64),
    Free,
    /// Unknown, because both copies of its head are damaged.
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Surveyed {
    pub path: PathBuf,
    pub part: Use,
    /// Number of complete batches.
    pub batches: usize,
    /// End of the last one, bytes.
    pub end: u64,
    /// Whether an incomplete batch follows, as a crash leaves it. It was never acknowledged.
    pub torn: bool,
    /// Position of a last block that is damaged, but that the node restores from its copy.
    pub restored: Option<u64>,
    /// Damage: position, and what is wrong.
    pub damage: Vec<(u64, String)>,
}

/// Examines all files. Also returns the numbers of missing segments.
pub fn survey(dir: &Path) -> Result<(Vec<Surveyed>, Vec<u64>)> {
    let mut files = Vec::new();
    let mut newest: Option<(u64, BTreeMap<u64, u64>)> = None;
    for slot in slots(dir)? {
        let path = slot_path(dir, slot);
        let mut bytes =
            std::fs::read(&path).map_err(|error| Error::io(format!("reading {}", path.display()), error))?;
        let (file, head) = look(path, &mut bytes);
        if head.is_none() && Head::newer_format(&bytes).is_some() {
            return Err(super::recover::no_head(dir, slot, &bytes));
        }
        // If the first batch is incomplete, the segment does not count.
        if let Some(head) = head.filter(|_| file.end > HEAD_BYTES)
            && newest.as_ref().is_none_or(|(number, _)| *number < head.number)
        {
            newest = Some((head.number, needed(&head, &bytes).unwrap_or_default()));
        }
        files.push((file, head));
    }
    let Some((number, mut needed)) = newest else { return Ok((files.into_iter().map(|(f, _)| f).collect(), vec![])) };
    let all = files.into_iter().map(|(file, head)| placed(file, head, number, &mut needed)).collect();
    Ok((all, needed.into_keys().collect()))
}

/// Examines one file by itself.
fn look(path: PathBuf, bytes: &mut Vec<u8>) -> (Surveyed, Option<Head>) {
    let mut file =
        Surveyed { path, part: Use::Free, batches: 0, end: 0, torn: false, restored: None, damage: Vec::new() };
    let Some(head) = Head::decode(bytes) else {
        if !Head::is_blank(bytes) {
            file.part = Use::Unknown;
            file.damage.push((0, "both copies of the header are damaged".into()));
        }
        return (file, None);
    };
    if !Head::is_twice(bytes) {
        file.damage.push((0, "one of the two copies of the header is damaged".into()));
    }
    file.restored = last_block::restore(&head, bytes).first().map(|place| place.start as u64);
    file.end = HEAD_BYTES;
    while let Some((_, next)) = head.batch(bytes, file.end) {
        (file.end, file.batches) = (next, file.batches + 1);
    }
    file.torn = head.begins(bytes, file.end);
    if let Some(later) = batch_behind(&head, bytes, file.end) {
        file.damage
            .push((file.end, format!("a batch has the wrong checksum; the next valid batch is at byte {later}")));
        file.torn = false;
    } else if tail::is_one_bit_off(&head, bytes, file.end) {
        file.damage.push((file.end, "one bit of the last batch is wrong".into()));
        file.torn = false;
    } else if file.end < last_block::synced_end(&head, bytes) {
        file.damage.push((file.end, "data that was synced to disk is missing after this position".into()));
        (file.torn, file.restored) = (false, None);
    }
    (file, Some(head))
}

/// Determines a file's role. Damage in unused files does not matter.
fn placed(mut file: Surveyed, head: Option<Head>, newest: u64, needed: &mut BTreeMap<u64, u64>) -> Surveyed {
    let Some(head) = head else { return file };
    match needed.remove(&head.number) {
        _ if head.number == newest => file.part = Use::Newest(newest),
        Some(end) => {
            file.part = Use::Needed(head.number);
            file.torn = false;
            if file.end < end {
                file.damage.push((file.end, format!("the segment is truncated: it should end at byte {end}")));
            }
        }
        // This segment was begun, but its first batch was never completed, unless that batch is damaged.
        None if head.number > newest => {}
        None => {
            file.damage.clear();
            file.restored = None;
            file.torn = false;
        }
    }
    file
}
