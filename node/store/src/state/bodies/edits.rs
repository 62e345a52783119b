//! Collects the changes that a batch makes to bodies, and finds new bodies in the log.

use super::pointers::Pointer;
use crate::crc;
use crate::log::{Pin, Segments};
use crate::state::StateStore;
use moso_shard::core::sources::Source;
use std::collections::BTreeMap;

/// Smaller bodies are stored inline: they would leave their segments sparse, and be moved there anyway.
const LOGGED_BYTES_MIN: usize = 256;

#[derive(Clone, Copy)]
pub enum Edit {
    Point(Pointer),
    /// The batch has an inline body, which replaces any pointer.
    Inline,
    Delete,
}

/// The changes of a batch that may affect pointers.
pub struct Edits<'a> {
    shard: u16,
    log: Option<&'a Segments>,
    /// Whether the store or the batch has pointers. If not, there is nothing to record.
    pub(super) has_pointers: bool,
    pub(super) list: Vec<(u64, Edit)>,
    pub(super) pins: BTreeMap<u64, Pin>,
    /// The index, segment and end offset of the entry that was located last.
    located: Option<(u64, u64, u64)>,
}

impl<'a> Edits<'a> {
    pub fn new(store: &'a StateStore) -> Self {
        let (log, has_pointers) = (store.logged.log.get(), !store.logged.is_empty());
        Edits { shard: store.shard, log, has_pointers, list: Vec::new(), pins: BTreeMap::new(), located: None }
    }

    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// Returns `false` if the change cannot affect a pointer, and was therefore not recorded.
    pub fn record(&mut self, seq: u64, edit: Edit) -> bool {
        self.has_pointers |= matches!(edit, Edit::Point(_));
        if self.has_pointers {
            self.list.push((seq, edit));
        }
        self.has_pointers
    }

    pub(super) fn locate(&mut self, seq: u64, body: &[u8], sources: &[Source]) -> Option<Pointer> {
        let log = self.log.filter(|_| body.len() >= LOGGED_BYTES_MIN)?;
        let source = sources.get(sources.partition_point(|source| source.seqs.end <= seq))?;
        // A body that lies within the entry's memory is a slice of it.
        let start = body.as_ptr().addr().checked_sub(source.data.as_ptr().addr())?;
        if seq < source.seqs.start || start + body.len() > source.data.len() {
            return None;
        }
        if self.located.is_none_or(|(index, ..)| index != source.at.index) {
            let (pin, end) = log.locate(self.shard, source.at.index, source.at.term)?;
            self.located = Some((source.at.index, pin.number, end));
            self.pins.insert(pin.number, pin);
        }
        let (_, segment, end) = self.located?;
        let offset = u32::try_from(end.checked_sub((source.data.len() - start) as u64)?).ok()?;
        Some(Pointer { seq, segment, offset, bytes: u32::try_from(body.len()).ok()?, crc: crc::of(body) })
    }
}
