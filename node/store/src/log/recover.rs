//! Loads the log from its files.

use super::INDEX_MAX;
use super::format::{BATCH_HEAD_BYTES, BLOCK, FORMAT, HEAD_BYTES, Head, Item, slot_path};
use super::index::{Index, Location, Retained, Segment};
use super::pin::SegmentFile;
use super::{direct, last_block, tail};
use crate::value;
use moso_base::error::{Error, FolderFault, Result};
use nix::sys::memfd::{MFdFlags, memfd_create};
use raft::eraftpb::HardState;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

#[derive(Default)]
pub struct Recovered {
    pub index: Index,
    /// Highest number of a segment, used or not.
    pub highest: u64,
    /// Files that are not in use.
    pub spare: Vec<(u32, Arc<File>)>,
    /// First slot without a file.
    pub next_slot: u32,
    /// Files whose heads are destroyed. They are neither used nor deleted.
    headless: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// For examining a stopped node's log. Nothing is changed.
    Read,
    /// For running a node.
    Append,
}

/// The slot and head of each segment, by number. Their files are not kept open, because a backlog retains thousands.
type Heads = BTreeMap<u64, (u32, Head)>;

fn open(path: &Path, access: Access) -> Result<Arc<File>> {
    let opened = OpenOptions::new().read(true).write(access == Access::Append).open(path);
    opened.map(Arc::new).map_err(|error| Error::io(format!("reading {}", path.display()), error))
}

/// A file with a valid head.
struct Found {
    slot: u32,
    file: Arc<File>,
    head: Head,
}

impl Found {
    fn open(dir: &Path, access: Access, (slot, head): (u32, Head)) -> Result<Found> {
        Ok(Found { slot, file: open(&slot_path(dir, slot), access)?, head })
    }

    /// The file's content. If its last block is damaged, that is restored: in the file, or else in a copy in memory.
    fn bytes(&mut self, dir: &Path, access: Access) -> Result<Vec<u8>> {
        let path = slot_path(dir, self.slot);
        let io = |error| Error::io(format!("reading {}", path.display()), error);
        let mut bytes = std::fs::read(&path).map_err(io)?;
        for place in last_block::restore(&self.head, &mut bytes) {
            let at = place.start as u64;
            if access == Access::Read {
                let copy = File::from(memfd_create(c"segment", MFdFlags::MFD_CLOEXEC).map_err(|e| io(e.into()))?);
                copy.write_all_at(&bytes, 0).map_err(io)?;
                self.file = Arc::new(copy);
                break;
            }
            let written = self.file.write_all_at(&bytes[place], at).and_then(|()| self.file.sync_all());
            written.map_err(|error| Error::fatal("restoring the last block of the Raft log", error))?;
            tracing::warn!(
                file = %path.display(),
                at,
                "the last block of the Raft log was damaged, and was restored from its copy; check the disk unless \
                 there was a power failure"
            );
        }
        Ok(bytes)
    }
}

/// A shard while the segments are read. It may contain outdated entries of older segments, until the first batch of a
/// newer one corrects that.
#[derive(Default)]
struct Shard {
    hard_state: HardState,
    cut: (u64, u64),
    entries: BTreeMap<u64, Location>,
}

pub fn recover(dir: &Path, access: Access) -> Result<Recovered> {
    let mut recovered = Recovered::default();
    let mut found = heads(dir, access, &mut recovered)?;
    let (recorded, newest) = (super::newest::recorded(dir), newest(dir, access, &mut found, &mut recovered)?);
    let (highest, headless) = (newest.as_ref().map_or(0, |(number, ..)| *number), recovered.headless.first().copied());
    let missing = |number| headless.map_or_else(|| missing(dir, number), |slot| damaged(dir, slot, 0));
    // A file without a head counts as missing, unless it could be the newest segment.
    if highest < recorded || headless.is_some() && (recorded == 0 || recorded != highest) {
        return Err(missing(recorded));
    }
    for slot in recovered.headless.iter().filter(|_| access == Access::Append) {
        tracing::warn!(file = %slot_path(dir, *slot).display(), "ignoring a log file with a damaged header; delete it once `moso doctor` passes");
    }
    let Some((number, end, bytes)) = newest else { return Ok(recovered) };
    let (slot, head) = found[&number];
    let mut ends = needed(&head, &bytes).ok_or_else(|| damaged(dir, slot, HEAD_BYTES))?;
    ends.insert(number, end);
    drop(bytes);
    let mut shards = BTreeMap::new();
    for (&number, &end) in &ends {
        let mut segment = Found::open(dir, access, found.remove(&number).ok_or_else(|| missing(number))?)?;
        let bytes = segment.bytes(dir, access)?;
        replay(dir, &segment, &bytes, end, &mut shards)?;
        let Found { slot, file, .. } = segment;
        recovered
            .index
            .segments
            .insert(number, Segment { file, pin: SegmentFile::pin(dir, number, slot), end, live: 0 });
    }
    for (number, (slot, _)) in found {
        recovered.index.retained.insert(number, Retained { pin: SegmentFile::pin(dir, number, slot), listed_by: 0 });
    }
    for (shard, held) in shards {
        file_shard(&mut recovered.index, shard, held)?;
    }
    Ok(recovered)
}

/// All files with a valid head, by the number of the segment. The others are not in use.
fn heads(dir: &Path, access: Access, recovered: &mut Recovered) -> Result<Heads> {
    let mut found = BTreeMap::new();
    for slot in slots(dir)? {
        recovered.next_slot = recovered.next_slot.max(slot + 1);
        let path = slot_path(dir, slot);
        let io = |error| Error::io(format!("reading {}", path.display()), error);
        let file = open(&path, access)?;
        let mut bytes = Vec::new();
        (&*file).take(HEAD_BYTES).read_to_end(&mut bytes).map_err(io)?;
        match Head::decode(&bytes) {
            Some(head) => {
                recovered.highest = recovered.highest.max(head.number);
                found.insert(head.number, (slot, head));
            }
            None if Head::is_blank(&bytes) => recovered.spare.push((slot, file)),
            None if Head::newer_format(&bytes).is_some() => return Err(no_head(dir, slot, &bytes)),
            None => recovered.headless.push(slot),
        }
    }
    Ok(found)
}

/// Finds the newest segment: its number, its end, and its bytes. A segment whose first batch is incomplete does not
/// count, and its file is not in use. When this returns, the end of the log is on disk.
fn newest(
    dir: &Path,
    access: Access,
    found: &mut Heads,
    recovered: &mut Recovered,
) -> Result<Option<(u64, u64, Vec<u8>)>> {
    while let Some(entry) = found.last_entry() {
        let mut newest = Found::open(dir, access, *entry.get())?;
        let bytes = newest.bytes(dir, access)?;
        let (last, end) = end_of(&newest.head, &bytes);
        if let Some(later) = batch_behind(&newest.head, &bytes, end) {
            tracing::error!(end, later, "a batch in the middle of the Raft log is damaged");
            return Err(damaged(dir, newest.slot, end));
        }
        if tail::is_one_bit_off(&newest.head, &bytes, end) {
            tracing::error!(end, "the last batch of the Raft log is damaged: one bit is wrong");
            return Err(damaged(dir, newest.slot, end));
        }
        if end < last_block::synced_end(&newest.head, &bytes) {
            tracing::error!(end, "the end of the Raft log is missing");
            return Err(damaged(dir, newest.slot, end));
        }
        if end > HEAD_BYTES {
            if access == Access::Append {
                make_durable(dir, &newest, &bytes, last, end)?;
            }
            return Ok(Some((*entry.key(), end, bytes)));
        }
        entry.remove();
        recovered.spare.push((newest.slot, newest.file));
    }
    Ok(None)
}

/// Writes and syncs the last batch again. It may not be on disk, if the process was killed before the sync or the sync
/// failed. In the latter case the system considers the cached pages written, so syncing alone would do nothing. But if
/// it is there, it may be acknowledged, and a power failure during another write could destroy it.
///
/// Each block has a sync of its own, so that the last block, its copies and the heads are never at stake together.
fn make_durable(dir: &Path, newest: &Found, bytes: &[u8], last: u64, end: u64) -> Result<()> {
    let Found { file, head, slot } = newest;
    let write = || {
        let batch = &bytes[last as usize..(end as usize).min(bytes.len())];
        if !direct::is_on_disk(&slot_path(dir, *slot), batch, last) {
            file.write_all_at(batch, last)?;
        }
        file.sync_all()?;
        let copied = bytes.get(end as usize / BLOCK * BLOCK..end as usize).filter(|_| last_block::fits(end));
        let mut block =
            copied.map_or_else(|| head.encode_once().to_vec(), |copied| last_block::encode(head, end, copied));
        block.resize(BLOCK, 0);
        let mut places = last_block::PLACES;
        // If one head is damaged, that comes first.
        if Head::decode(&bytes[..BLOCK]).is_some() {
            places.reverse();
        }
        places.into_iter().try_for_each(|at| file.write_all_at(&block, at).and_then(|()| file.sync_all()))
    };
    write().map_err(|error| Error::fatal("rewriting the end of the Raft log", error))
}

/// Numbers of the files.
pub fn slots(dir: &Path) -> Result<BTreeSet<u32>> {
    let io = |error| Error::io(format!("reading {}", dir.display()), error);
    let mut slots = BTreeSet::new();
    for file in std::fs::read_dir(dir).map_err(io)? {
        let path = file.map_err(io)?.path();
        let slot = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u32>().ok());
        slots.extend(slot.filter(|&slot| slot < u32::MAX && slot_path(dir, slot) == path));
    }
    Ok(slots)
}

/// Start and end of the last complete batch.
pub fn end_of(head: &Head, bytes: &[u8]) -> (u64, u64) {
    let (mut last, mut end) = (HEAD_BYTES, HEAD_BYTES);
    while let Some((_, next)) = head.batch(bytes, end) {
        (last, end) = (end, next);
    }
    (last, end)
}

/// Position of a complete batch after the end, which means that the one at the end was acknowledged.
pub fn batch_behind(head: &Head, bytes: &[u8], end: u64) -> Option<u64> {
    let mut places = (end..bytes.len() as u64).step_by(BATCH_HEAD_BYTES).skip(1);
    places.find(|&at| head.batch(bytes, at).is_some())
}

/// The error for a used file without a valid head.
pub(super) fn no_head(dir: &Path, slot: u32, bytes: &[u8]) -> Error {
    match Head::newer_format(bytes) {
        Some(found) => {
            let what = format!("the Raft log in {}", dir.display());
            Error::NewerFormat { what, found: found.into(), known: FORMAT.into() }
        }
        None => damaged(dir, slot, 0),
    }
}

fn missing(dir: &Path, number: u64) -> Error {
    Error::Folder {
        path: dir.to_owned(),
        fault: FolderFault::Damaged,
        reason: format!("segment {number} of the Raft log is missing: {WHAT_TO_DO}"),
    }
}

fn damaged(dir: &Path, slot: u32, at: u64) -> Error {
    let reason = format!("the Raft log is damaged at byte {at}: {WHAT_TO_DO}");
    Error::Folder { path: slot_path(dir, slot), fault: FolderFault::Damaged, reason }
}

/// All replicas of a node share the log, so none of them can be trusted.
const WHAT_TO_DO: &str = "entries that this node acknowledged are lost, so it must not start again: keep the \
     directory (`moso-node verify` lists the damage), and add the node again with an empty directory and a new node \
     number";

/// The older segments listed in the first batch of the newest one, with their ends.
///
/// `None`: the batch contains something other than items.
pub fn needed(newest: &Head, bytes: &[u8]) -> Option<BTreeMap<u64, u64>> {
    let items = newest.batch(bytes, HEAD_BYTES).map_or(&[][..], |(items, _)| items);
    let ends = decode(items)?.into_iter().filter_map(|(_, item)| match item {
        Item::Segment(number, end) => Some((number, end)),
        _ => None,
    });
    Some(ends.collect())
}

/// Replays the batches of a segment up to `end`.
fn replay(dir: &Path, segment: &Found, bytes: &[u8], end: u64, shards: &mut BTreeMap<u16, Shard>) -> Result<()> {
    let number = segment.head.number;
    let location = |value: &[u8]| Location {
        segment: number,
        at: offset(bytes, value),
        bytes: value.len() as u32,
        term: value::entry_term(value),
    };
    let mut at = HEAD_BYTES;
    while at < end {
        let start = at;
        let bad = || damaged(dir, segment.slot, start);
        let (items, next) = segment.head.batch(bytes, at).ok_or_else(bad)?;
        let items = decode(items).ok_or_else(bad)?;
        if at == HEAD_BYTES {
            let named = items.iter().filter(|(_, item)| matches!(item, Item::Shard(_))).map(|(shard, _)| *shard);
            let named: BTreeSet<u16> = named.collect();
            shards.retain(|shard, _| named.contains(shard));
        }
        for (shard, item) in items.into_iter().filter(|(_, item)| !matches!(item, Item::Segment(..))) {
            shards.entry(shard).or_default().take(item, location);
        }
        at = next;
    }
    match at == end {
        true => Ok(()),
        false => Err(damaged(dir, segment.slot, end)),
    }
}

fn decode(mut items: &[u8]) -> Option<Vec<(u16, Item<'_>)>> {
    let mut decoded = Vec::new();
    while !items.is_empty() {
        decoded.push(Item::decode(&mut items)?);
    }
    Some(decoded)
}

/// Position of `part`, which is a slice of `file`.
fn offset(file: &[u8], part: &[u8]) -> u64 {
    (part.as_ptr() as usize - file.as_ptr() as usize) as u64
}

impl Shard {
    fn take(&mut self, item: Item<'_>, location: impl Fn(&[u8]) -> Location) {
        match item {
            Item::HardState(term, vote, commit) => {
                self.hard_state = HardState { term, vote, commit, ..HardState::default() };
            }
            Item::Cut(index, term) => {
                self.cut = (index, term);
                self.entries = self.entries.split_off(&index.saturating_add(1));
            }
            Item::Entry(index, value) => {
                self.entries.split_off(&index);
                self.entries.insert(index, location(value));
            }
            Item::Dropped(index) => drop(self.entries.split_off(&index)),
            Item::Removed => *self = Shard::default(),
            Item::Moved(index, value) => drop(self.entries.insert(index, location(value))),
            Item::Shard(last) => drop(self.entries.split_off(&last.saturating_add(1))),
            Item::Segment(..) => {}
        }
    }
}

/// Adds a shard to the index. Fails if entries are missing.
fn file_shard(index: &mut Index, shard: u16, held: Shard) -> Result<()> {
    let entry = index.shards.entry(shard).or_default();
    (entry.hard_state, entry.cut) = (held.hard_state, held.cut);
    if held.cut.0 > INDEX_MAX || held.entries.keys().next_back().is_some_and(|last| *last > INDEX_MAX) {
        return Err(Error::damaged(shard, "log index", held.cut.0, "the index exceeds the maximum"));
    }
    for ((at, location), expected) in held.entries.into_iter().zip(held.cut.0 + 1..) {
        if at != expected {
            return Err(Error::damaged(shard, "log entry", expected, "missing"));
        }
        index.push(shard, location);
    }
    Ok(())
}
