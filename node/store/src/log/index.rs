//! Keeps the positions of all log entries in memory.

use super::LogState;
use super::pin::Pin;
use raft::eraftpb::HardState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::sync::Arc;

/// Position of an entry's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    pub segment: u64,
    pub at: u64,
    pub bytes: u32,
    pub term: u64,
}

/// The log of one shard.
#[derive(Debug, Default)]
pub struct ShardIndex {
    pub hard_state: HardState,
    /// Index and term up to which the log was truncated.
    pub cut: (u64, u64),
    /// The entries after that, without gaps.
    entries: VecDeque<Location>,
}

impl ShardIndex {
    pub fn last(&self) -> u64 {
        self.cut.0 + self.entries.len() as u64
    }

    pub fn location(&self, index: u64) -> Option<&Location> {
        self.entries.get(index.checked_sub(self.cut.0 + 1)? as usize)
    }

    pub fn state(&self) -> LogState {
        LogState {
            hard_state: self.hard_state.clone(),
            first_index: self.cut.0 + 1,
            last_index: self.last(),
            truncated: self.cut,
        }
    }
}

/// A file with entries.
pub struct Segment {
    pub file: Arc<File>,
    pub pin: Pin,
    /// End of its last batch.
    pub end: u64,
    /// Bytes of entries that are still needed.
    pub live: u64,
}

/// A segment without entries that the log needs.
pub struct Retained {
    pub pin: Pin,
    /// The last segment that may list this one. A start needs the file until a later segment is on disk.
    pub listed_by: u64,
}

#[derive(Default)]
pub struct Index {
    /// All shards that were ever written.
    pub shards: BTreeMap<u16, ShardIndex>,
    /// Segments in use, by number.
    pub segments: BTreeMap<u64, Segment>,
    /// Segments that only states may still need, by number.
    pub retained: BTreeMap<u64, Retained>,
    /// Whether all states have been opened. Until then, any segment may contain their bodies.
    pub has_all_pins: bool,
    /// Pins on behalf of states that could not be opened.
    pub preserved: Vec<Pin>,
    /// Damaged segments that a start may still read, and what is wrong with each.
    pub condemned: BTreeMap<u64, String>,
    /// Shard and index of the entries that could not be copied out of them.
    pub unreadable: BTreeSet<(u16, u64)>,
    /// A scrub has ended. It reads only the headers of segments without entries, so a start must not replay these.
    pub is_scrubbed: bool,
}

impl Index {
    fn release(&mut self, location: &Location) {
        if let Some(segment) = self.segments.get_mut(&location.segment) {
            segment.live -= u64::from(location.bytes);
        }
    }

    fn release_all(&mut self, places: impl IntoIterator<Item = Location>) {
        places.into_iter().for_each(|location| self.release(&location));
    }

    /// Drops the entries from this index on.
    pub fn drop_from(&mut self, shard: u16, from: u64) {
        let held = self.shards.entry(shard).or_default();
        if from > held.last() {
            return;
        }
        let keep = from.saturating_sub(held.cut.0 + 1).min(held.entries.len() as u64) as usize;
        let dropped = held.entries.split_off(keep);
        self.release_all(dropped);
    }

    pub fn push(&mut self, shard: u16, location: Location) {
        self.shards.entry(shard).or_default().entries.push_back(location);
        if let Some(segment) = self.segments.get_mut(&location.segment) {
            segment.live += u64::from(location.bytes);
        }
    }

    /// Records that an entry was copied.
    pub fn relocate(&mut self, shard: u16, index: u64, to: Location) {
        let Some(held) = self.shards.get_mut(&shard) else { return };
        let first = held.cut.0 + 1;
        let Some(location) = index.checked_sub(first).and_then(|at| held.entries.get_mut(at as usize)) else { return };
        let old = std::mem::replace(location, to);
        self.release(&old);
        if let Some(segment) = self.segments.get_mut(&to.segment) {
            segment.live += u64::from(to.bytes);
        }
    }

    /// Drops the entries up to and including this index.
    pub fn cut(&mut self, shard: u16, index: u64, term: u64) {
        let held = self.shards.entry(shard).or_default();
        if index <= held.cut.0 {
            return;
        }
        let count = (index - held.cut.0).min(held.entries.len() as u64) as usize;
        let gone: Vec<Location> = held.entries.drain(..count).collect();
        held.cut = (index, term);
        self.release_all(gone);
    }

    pub fn remove(&mut self, shard: u16) {
        if let Some(held) = self.shards.remove(&shard) {
            self.release_all(held.entries);
        }
    }

    /// The entries in these segments: shard, index and position.
    pub fn entries_in(&self, segments: &BTreeSet<u64>) -> Vec<(u16, u64, Location)> {
        let of_shard = |(&shard, held): (&u16, &ShardIndex)| {
            let first = held.cut.0 + 1;
            let numbered =
                held.entries.iter().zip(first..).filter(|(location, _)| segments.contains(&location.segment));
            numbered.map(|(location, index)| (shard, index, *location)).collect::<Vec<_>>()
        };
        self.shards.iter().flat_map(of_shard).collect()
    }
}
