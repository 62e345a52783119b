//! The entries in which unwritten job bodies arrived. With them, a store can refer to the log instead of copying bodies.

use crate::output::Position;
use bytes::Bytes;
use std::ops::Range;

/// Minimum bytes of entries between two searches for those that are no longer needed.
const PRUNE_BYTES: usize = 256 << 10;

/// An applied entry that created jobs.
pub struct Source {
    /// Its position in the log.
    pub at: Position,
    /// The numbers that it assigned.
    pub seqs: Range<u64>,
    /// Its payload, of which the bodies are slices.
    pub data: Bytes,
}

#[derive(Default)]
pub(super) struct Sources {
    list: Vec<Source>,
    /// Bytes that the last search kept, and bytes added since.
    kept: usize,
    added: usize,
}

impl Sources {
    /// Adds an entry. Entries whose jobs have all ended are dropped from time to time, to free their memory.
    pub fn push(&mut self, source: Source, is_live: impl Fn(&Range<u64>) -> bool) {
        if self.added >= self.kept.max(PRUNE_BYTES) {
            self.list.retain(|source| is_live(&source.seqs));
            (self.kept, self.added) = (self.list.iter().map(|source| source.data.len()).sum(), 0);
        }
        self.added += source.data.len();
        self.list.push(source);
    }

    pub fn take(&mut self) -> Vec<Source> {
        std::mem::take(self).list
    }
}
