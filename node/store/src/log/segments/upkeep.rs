//! Gets rid of segments that are unused, nearly empty or damaged.

use super::{Done, SegmentLog, Writer, read_value};
use crate::log::format::{HEAD_BYTES, Head, Item, slot_path};
use crate::log::index::{Index, Location, Segment};
use crate::log::recover::end_of;
use moso_base::error::Result;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

/// With more files than this in use, of which less than half is needed, the oldest entries are copied to the newest
/// segment. Otherwise idle shards would keep the files of all others.
pub(super) const SPARSE_SEGMENTS: u64 = 8;
/// One batch moves at most a segment's size divided by this.
const MOVED_PART: u64 = 4;
/// Maximum files that one call of [`SegmentLog::reclaim`] deletes, because each deletion can delay a sync.
const DELETED_MAX: usize = 8;
/// A write that takes longer than this may be waiting for space, so a released file is deleted instead of reused.
const WRITER_WAIT: Duration = Duration::from_millis(200);
/// More entries than a shard keeps merely because they are few.
const OLD_ENTRIES: usize = 512;

/// Reasons to truncate a shard's log early.
#[derive(Clone, Copy, Debug, Default)]
pub struct OldEntries {
    /// The size of its first few hundred entries.
    pub bytes: u64,
    /// The index of its last damaged entry, or 0.
    pub unreadable: u64,
}

impl SegmentLog {
    /// Reuses or deletes retained segments that are no longer pinned. All states must have been opened before.
    pub fn reclaim(&self) {
        self.index.lock().has_all_pins = true;
        let mut deleted = 0;
        while deleted < DELETED_MAX {
            let Some(released) = self.index.lock().take_released() else { return };
            if let Ok(file) = OpenOptions::new().read(true).write(true).open(&released.path) {
                // Otherwise each direct write would have to evict the pages that were cached when bodies were read.
                let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
                if let Some(mut writer) = self.writer.try_lock_for(WRITER_WAIT)
                    && writer.spares.has_room(self.space.is_low() || self.space.is_cleaning())
                {
                    writer.spares.add(&mut vec![(released.slot, Arc::new(file))]);
                    continue;
                }
            }
            deleted += 1;
            if let Err(error) = std::fs::remove_file(&released.path) {
                tracing::warn!(%error, slot = released.slot, "cannot delete an unused Raft log file");
            }
        }
    }

    pub(super) fn delete_files(&self, files: impl Iterator<Item = (u32, Arc<File>)>) {
        for (slot, _) in files {
            if let Err(error) = std::fs::remove_file(slot_path(&self.dir, slot)) {
                tracing::warn!(%error, slot, "cannot delete an unused Raft log file");
            }
        }
    }

    /// The number of the segment that is being written, or 0.
    pub fn newest(&self) -> u64 {
        self.index.lock().segments.keys().next_back().copied().unwrap_or(0)
    }

    pub fn old_entries(&self, shard: u16) -> OldEntries {
        let index = self.index.lock();
        let Some(held) = index.shards.get(&shard) else { return OldEntries::default() };
        let first = (held.cut.0 + 1..).take(OLD_ENTRIES).map_while(|at| held.location(at));
        let unreadable = index.unreadable.range((shard, 0)..=(shard, held.last())).next_back();
        OldEntries {
            bytes: first.map(|entry| u64::from(entry.bytes)).sum(),
            unreadable: unreadable.map_or(0, |(_, at)| *at),
        }
    }

    /// What would keep the node from starting now.
    pub fn damage(&self) -> Option<String> {
        self.index.lock().condemned.values().next().cloned()
    }

    pub fn needs_tidying(&self) -> bool {
        let index = self.index.lock();
        index.is_scrubbed || !index.condemned.is_empty()
    }

    /// Begins a new segment if that gets rid of a damaged one. With `frees_space`, also does for an idle log what further
    /// writes would do: files are released only once a newer segment no longer lists them.
    ///
    /// # Errors
    /// `Fatal`, as for an append.
    pub fn tidy(&self, frees_space: bool) -> Result<()> {
        if !frees_space && !self.needs_tidying() {
            return Ok(());
        }
        let Some(mut writer) = self.writer.try_lock_for(WRITER_WAIT) else { return Ok(()) };
        if frees_space {
            self.delete_files(writer.spares.give_up(true));
            self.delete_files(self.space.is_low().then(|| writer.spares.take()).flatten().into_iter());
        }
        let mut index = self.index.lock();
        let lists_unscrubbed = std::mem::take(&mut index.is_scrubbed)
            && (!writer.retired.is_empty() || index.retained.values().any(|kept| kept.listed_by >= writer.head.number));
        let is_sparse =
            |segment: &&Segment| segment.end >= self.segment_bytes / 2 && segment.live <= segment.end / MOVED_PART;
        // A short segment takes as much space as a full one if its file was reused, so several are worth merging.
        let merged = movable(&index, self.segment_bytes / MOVED_PART).range(..writer.head.number).count();
        let sparse = index.segments.values().rev().skip(1).filter(is_sparse).count();
        let sparse = if merged > 1 { sparse.max(merged) } else { sparse };
        let unpinned = index
            .retained
            .values()
            .filter(|kept| kept.listed_by >= writer.head.number && Arc::strong_count(&kept.pin) == 1);
        // One file is no gain, because the new segment takes one.
        let gains_space = frees_space && sparse + writer.retired.len() + unpinned.count() > 1;
        let is_empty = |number: &u64| index.segments.get(number).is_none_or(|segment| segment.live == 0);
        let unlisted: Vec<u64> = index.condemned.keys().copied().filter(is_empty).collect();
        if !gains_space && !lists_unscrubbed && unlisted.is_empty() && to_rescue(&index).is_empty() {
            return Ok(());
        }
        drop(index);
        let done = self.begin(&mut writer, if sparse > 0 { 0 } else { SPARSE_SEGMENTS })?;
        self.commit(&mut writer, done)?;
        drop(writer);
        for pin in unlisted.iter().filter_map(|number| self.segments().pin(*number)) {
            restore_head(&pin);
        }
        let mut index = self.index.lock();
        index.condemned.retain(|number, _| !unlisted.contains(number));
        if index.condemned.is_empty() {
            index.unreadable.clear();
        }
        Ok(())
    }

    /// Reads what a start reads, and has [`tidy`](Self::tidy) retire damaged segments. `pace` gets the bytes read.
    pub fn scrub(&self, mut pace: impl FnMut(usize) -> Result<()>) -> Result<()> {
        let numbers: Vec<u64> = {
            let index = self.index.lock();
            index.segments.keys().chain(index.retained.keys()).copied().collect()
        };
        for number in numbers {
            let Some(pin) = self.segments().pin(number) else { continue };
            let end = self.index.lock().segments.get(&number).map(|segment| segment.end);
            let is_sound = || match end {
                // Its first write is in progress.
                Some(HEAD_BYTES) => true,
                Some(end) => pin
                    .reread(0..end as usize)
                    .is_ok_and(|bytes| Head::decode(&bytes).is_some_and(|head| end_of(&head, &bytes).1 == end)),
                None => pin.read_once(0..HEAD_BYTES as usize).is_ok_and(|bytes| Head::decode(&bytes).is_some()),
            };
            // The first read may have met a write.
            if !is_sound() && !is_sound() {
                self.segments().condemn(&pin);
            }
            pace(end.unwrap_or(HEAD_BYTES) as usize)?;
        }
        self.index.lock().is_scrubbed = true;
        Ok(())
    }

    /// Copies entries out of damaged segments. Also copies those of the oldest segments with few of them, if more than
    /// `sparse_max` are in use and most of their content is not needed. This keeps the files below about four times the
    /// size of what is needed.
    pub(super) fn move_forward(&self, index: &mut Index, writer: &mut Writer, sparse_max: u64) -> Vec<Done<'static>> {
        let live: u64 = index.segments.values().map(|segment| segment.live).sum();
        let (used, mut room, mut entries) =
            (index.segments.len() as u64, self.segment_bytes / MOVED_PART, to_rescue(index));
        entries.retain(|(.., location)| {
            let fits = room > 0;
            room = room.saturating_sub(location.bytes.into());
            fits
        });
        if entries.is_empty() && (sparse_max == 0 || used > sparse_max && 2 * live <= used * self.segment_bytes) {
            entries = index.entries_in(&movable(index, room));
        }
        let mut done = Vec::new();
        for (shard, at, location) in entries {
            match read_value(index, shard, at, &location) {
                Ok(value) => {
                    Item::Moved(at, &value).encode(shard, &mut writer.batch);
                    let to = Location {
                        segment: writer.head.number,
                        at: writer.end() - u64::from(location.bytes),
                        ..location
                    };
                    done.push(Done::Move(shard, at, to));
                }
                Err(error) => {
                    index.unreadable.insert((shard, at));
                    index.condemned.insert(location.segment, error.to_string());
                }
            }
        }
        done
    }
}

/// The oldest segments whose needed entries fit into `room` bytes together.
fn movable(index: &Index, mut room: u64) -> BTreeSet<u64> {
    let mut numbers = BTreeSet::new();
    for (&number, segment) in index.segments.iter().filter(|(_, segment)| segment.live > 0) {
        if segment.live <= room {
            room -= segment.live;
            numbers.insert(number);
        }
    }
    numbers
}

/// Gives a segment that is kept only for its bodies a new header if it has none. Bodies have their own checksums, so
/// only its number is needed to find them after a start.
fn restore_head(pin: &crate::log::Pin) {
    if pin.read_once(0..HEAD_BYTES as usize).is_ok_and(|bytes| Head::decode(&bytes).is_some()) {
        return;
    }
    let (file, head) = (OpenOptions::new().write(true).open(&pin.path), Head { number: pin.number, salt: 0 }.encode());
    if let Err(error) = file.and_then(|file| file.write_all_at(&head, 0).and_then(|()| file.sync_data())) {
        tracing::warn!(%error, file = %pin.path.display(), "cannot restore the header of a log segment");
    }
}

/// The entries in damaged segments that may still be readable.
fn to_rescue(index: &Index) -> Vec<(u16, u64, Location)> {
    if index.condemned.is_empty() {
        return Vec::new();
    }
    let mut entries = index.entries_in(&index.condemned.keys().copied().collect());
    entries.retain(|(shard, at, _)| !index.unreadable.contains(&(*shard, *at)));
    entries
}
