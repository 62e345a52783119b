//! The entries in which unwritten job bodies arrived. With them, a store can refer to the log instead of copying bodies.

use crate::output::Position;
use bytes::Bytes;
use std::ops::Range;

/// Minimum bytes of entries between two searches for those that are no longer needed.
const PRUNE_BYTES: usize = 256 << 10;
/// Entries of at least this many bytes are worth a check after every applied entry.
const LARGE_BYTES: usize = 32 << 10;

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

    /// Drops the oldest entries if they are large and their jobs have ended, so that their memory is reused while the
    /// processor still caches it.
    pub fn release_oldest(&mut self, is_live: impl Fn(&Range<u64>) -> bool) {
        let ended = self.list.iter().take_while(|old| old.data.len() >= LARGE_BYTES && !is_live(&old.seqs)).count();
        self.list.drain(..ended);
    }

    pub fn take(&mut self) -> Vec<Source> {
        std::mem::take(self).list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_entries_are_released_up_to_the_first_with_a_live_job() {
        let mut sources = Sources::default();
        for index in 1..=4 {
            let data = Bytes::from(vec![0; LARGE_BYTES]);
            sources.push(Source { at: Position { index, term: 1 }, seqs: index..index + 1, data }, |_| true);
        }
        sources.release_oldest(|seqs| seqs.start == 3);
        assert!(sources.take().iter().map(|source| source.at.index).eq([3, 4]));
    }
}
