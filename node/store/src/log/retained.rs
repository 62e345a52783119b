//! Keeps segments for the job bodies in them, after the log itself no longer needs them.
//!
//! A segment is neither reused nor deleted while anyone but the log holds its [`Pin`]. Pins exist only in memory: each
//! state records which segments it refers to, and pins them again when it is opened.

use super::format::{HEAD_BYTES, Head, slot_path};
use super::index::{Index, Retained};
use super::pin::{Pin, SegmentFile};
use super::recover;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// Gives states access to the segments of a log.
#[derive(Clone)]
pub struct Segments(pub(super) Arc<Mutex<Index>>);

impl Segments {
    /// The readable segments of a stopped node, even if its log is too damaged to be opened.
    pub fn found_in(dir: &Path) -> Segments {
        let mut index = Index::default();
        for slot in recover::slots(dir).unwrap_or_default() {
            let mut bytes = Vec::new();
            let read = File::open(slot_path(dir, slot)).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut bytes));
            if let Some(Head { number, .. }) = read.ok().and_then(|_| Head::decode(&bytes)) {
                index.retained.insert(number, Retained { pin: SegmentFile::pin(dir, number, slot), listed_by: 0 });
            }
        }
        Segments(Arc::new(Mutex::new(index)))
    }

    pub fn pin(&self, number: u64) -> Option<Pin> {
        let index = self.0.lock();
        let in_use = index.segments.get(&number).map(|segment| &segment.pin);
        in_use.or_else(|| index.retained.get(&number).map(|retained| &retained.pin)).cloned()
    }

    /// Pins all existing segments, because any of them may contain bodies of a state that could not be opened.
    pub fn preserve(&self) {
        let mut index = self.0.lock();
        let in_use = index.segments.values().map(|segment| &segment.pin);
        let pins: Vec<Pin> = in_use.chain(index.retained.values().map(|kept| &kept.pin)).cloned().collect();
        index.preserved = pins;
    }

    /// Reports damage in a segment, so that the log stops depending on it.
    pub(crate) fn condemn(&self, pin: &Pin) {
        let reason = format!("{} is damaged", pin.path.display());
        self.0.lock().condemned.insert(pin.number, reason);
    }

    /// How many states, copies of states and readers pin a retained segment.
    pub fn holders(&self, number: u64) -> usize {
        self.0.lock().retained.get(&number).map_or(0, |kept| Arc::strong_count(&kept.pin) - 1)
    }

    pub fn stop_preserving(&self) {
        self.0.lock().preserved.clear();
    }

    /// The segment of an entry and the offset at which its payload ends, if the entry is on disk.
    pub fn locate(&self, shard: u16, at: u64, term: u64) -> Option<(Pin, u64)> {
        let index = self.0.lock();
        let location = index.shards.get(&shard)?.location(at).filter(|location| location.term == term)?;
        Some((index.segments.get(&location.segment)?.pin.clone(), location.at + u64::from(location.bytes)))
    }

    /// The numbers of the segments that are kept only because they are pinned.
    pub fn retained(&self) -> BTreeSet<u64> {
        let index = self.0.lock();
        index.retained.values().filter(|kept| Arc::strong_count(&kept.pin) > 1).map(|kept| kept.pin.number).collect()
    }
}

impl Index {
    /// Removes the segments without needed entries, except the newest. Returns the files of those that are not pinned.
    pub fn retire(&mut self, newest: u64) -> Vec<(u32, Arc<File>)> {
        let mut files = Vec::new();
        for (number, segment) in self.segments.extract_if(.., |number, segment| segment.live == 0 && *number != newest)
        {
            if self.has_all_pins && Arc::strong_count(&segment.pin) == 1 {
                files.push((segment.pin.slot, segment.file));
            } else {
                self.retained.insert(number, Retained { pin: segment.pin, listed_by: newest });
            }
        }
        files
    }

    /// Removes a retained segment that nothing needs any more.
    pub fn take_released(&mut self) -> Option<Pin> {
        let newest = *self.segments.iter().rfind(|(_, segment)| segment.end > HEAD_BYTES)?.0;
        let (&number, _) =
            self.retained.iter().find(|(_, kept)| kept.listed_by < newest && Arc::strong_count(&kept.pin) == 1)?;
        self.retained.remove(&number).map(|kept| kept.pin)
    }
}
