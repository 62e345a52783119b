//! The segments that a state refers to. Each has a row, so that a start does not have to read the pointers.
//!
//! ```text
//! bytes of live bodies u64 | lowest seq u64 | highest seq u64
//! ```

use crate::keys;
use crate::log::{Pin, Segments};
use crate::state::StateStore;
use moso_base::error::{Error, Result};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

/// How long a release waits for readers. New readers wait behind it, so it soon gives up until the next call.
const READERS_WAIT: Duration = Duration::from_millis(1);

/// A state's bodies in one segment.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub bytes: u64,
    /// Bounds of their numbers, inclusive.
    pub first: u64,
    pub last: u64,
}

impl Usage {
    pub fn add(&mut self, seq: u64, bytes: u32) {
        self.first = if self.bytes == 0 { seq } else { self.first.min(seq) };
        self.last = self.last.max(seq);
        self.bytes += u64::from(bytes);
    }

    pub fn encode(&self) -> Vec<u8> {
        [self.bytes, self.first, self.last].map(u64::to_be_bytes).concat()
    }

    fn decode(row: &[u8]) -> Option<Usage> {
        let field = |at: usize| keys::be_u64(&row[at..at + 8]);
        (row.len() == 24).then(|| Usage { bytes: field(0), first: field(8), last: field(16) })
    }
}

#[derive(Default)]
pub struct HeldSegment {
    /// `None` if the segment is missing.
    pub pin: Option<Pin>,
    pub usage: Usage,
    /// The number of the last write that changed the usage.
    pub changed: u64,
}

#[derive(Default)]
pub struct Held {
    /// A segment without bodies stays until that change is flushed, because a crash would bring its pointers back.
    pub segments: BTreeMap<u64, HeldSegment>,
    /// The number of completed writes, and how many of them are on disk.
    pub written: u64,
    flushed: u64,
}

/// What a state knows about its bodies in the log.
#[derive(Default)]
pub struct Logged {
    pub(super) log: OnceLock<Segments>,
    pub(super) held: Mutex<Held>,
    pub(super) defects: std::sync::Arc<Mutex<super::defects::Defects>>,
    /// Readers share this from before they look up a pointer until they have its pin. A release excludes them.
    pub(super) lookup: RwLock<()>,
}

impl Logged {
    pub fn is_empty(&self) -> bool {
        self.held.lock().segments.is_empty()
    }

    /// Runs a flush, and releases the segments that had no bodies before it.
    pub fn flushing(&self, flush: impl FnOnce() -> Result<()>) -> Result<()> {
        let written = self.held.lock().written;
        flush()?;
        let mut held = self.held.lock();
        held.flushed = held.flushed.max(written);
        drop(held);
        self.release();
        Ok(())
    }

    fn release(&self) {
        let flushed = self.held.lock().flushed;
        let is_needed = |segment: &HeldSegment| segment.usage.bytes > 0 || segment.changed > flushed;
        if self.held.lock().segments.values().all(is_needed) {
            return;
        }
        if let Some(_no_readers) = self.lookup.try_write_for(READERS_WAIT) {
            self.held.lock().segments.retain(|_, segment| is_needed(segment));
        }
    }

    pub(super) fn usage(&self, segment: u64) -> Usage {
        self.held.lock().segments.get(&segment).map(|held| held.usage).unwrap_or_default()
    }

    pub(super) fn pin(&self, segment: u64) -> Option<Pin> {
        self.held.lock().segments.get(&segment)?.pin.clone()
    }
}

impl StateStore {
    pub(in crate::state) fn load_usage(&self) -> Result<()> {
        let what = "log segment usage";
        let number = |key: &[u8]| key.try_into().ok().map(u64::from_be_bytes);
        self.for_each(keys::PREFIX_SEGMENT, what, number, |number, row| {
            let usage = Usage::decode(row).ok_or_else(|| Error::damaged(self.shard, what, number, "wrong length"))?;
            self.logged.held.lock().segments.insert(number, HeldSegment { usage, ..HeldSegment::default() });
            Ok(())
        })
    }

    /// Pins the segments that contain this state's bodies, and lets it leave new bodies in that log. If a segment is
    /// missing, the state is marked as damaged. Call this before the state is used.
    pub fn attach(&self, log: Segments) {
        let log = self.logged.log.get_or_init(|| log);
        for (&number, segment) in &mut self.logged.held.lock().segments {
            segment.pin = log.pin(number);
            if segment.pin.is_none() {
                self.missing_segment(number, segment.usage.first);
            }
        }
    }

    /// Attaches this state to the same log as `other`.
    pub fn attach_like(&self, other: &StateStore) {
        if let Some(log) = other.logged.log.get() {
            self.attach(log.clone());
        }
    }

    /// The segments that this state pins, with the bytes of its bodies in each. A flush releases those with none.
    pub fn pinned_segments(&self) -> Vec<(u64, u64)> {
        self.logged.release();
        self.logged.held.lock().segments.iter().map(|(number, segment)| (*number, segment.usage.bytes)).collect()
    }

    pub(super) fn missing_segment(&self, number: u64, seq: u64) -> Error {
        self.noted(Error::damaged(
            self.shard,
            "body",
            seq,
            format!("log segment {number}, which contains it, is missing"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_rows_keep_their_stored_format() {
        let stored: [u8; 24] = [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4];
        let usage = Usage::decode(&stored).unwrap();
        assert_eq!((usage.bytes, usage.first, usage.last), (0x0102, 3, 4));
        assert_eq!(usage.encode(), stored);
        assert_eq!(keys::seq_key(keys::PREFIX_SEGMENT, 5), [8, 0, 0, 0, 0, 0, 0, 0, 5]);
    }
}
