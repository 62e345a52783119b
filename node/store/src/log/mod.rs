//! The Raft log of all shards of a node. A turn takes one write and one sync, however many shards there are.
//!
//! ```text
//! segments.rs  writes, reads and reuses files           format.rs   format of a file
//! index.rs     position of each entry, in memory        recover.rs  loads the files at the start
//! direct.rs    writes past the page cache               last_block.rs  copies of the block that is rewritten
//! space.rs     writes to a disk that may be full        tail.rs     was the last batch damaged, or never completed?
//! retained.rs  keeps segments for the job bodies in them
//! survey.rs    examines every file of a stopped node's log
//! ```

mod direct;
#[doc(hidden)]
pub mod format;
mod index;
mod last_block;
mod newest;
mod pin;
mod recover;
mod retained;
mod segments;
mod space;
mod spares;
mod survey;
mod tail;

#[doc(hidden)]
pub use direct::written;
pub use pin::Pin;
pub use retained::Segments;
pub use segments::{OldEntries, SegmentLog};
pub use space::{SpaceReclaimer, is_full};
pub use survey::{Surveyed, Use, survey};

use raft::eraftpb::{Entry, HardState};

/// Highest index, so that there always is a next one.
const INDEX_MAX: u64 = u64::MAX >> 1;

#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// Size of a file, bytes. A larger batch gets a larger file.
    pub segment_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions { segment_bytes: 16 << 20 }
    }
}

/// Changes to the log of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardAppend<'a> {
    pub shard: u16,
    /// Entries without gaps. They replace those from their first index on.
    pub entries: &'a [Entry],
    /// Term, vote and commit index, if they changed.
    pub hard_state: Option<&'a HardState>,
    /// Before appending, drops the entries from this index on.
    pub truncate_suffix_from: Option<u64>,
    /// Before appending, drops everything. The log then begins after this index and term, because a snapshot replaced
    /// the entries.
    pub restart: Option<(u64, u64)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogState {
    /// The last one appended, or the default.
    pub hard_state: HardState,
    /// `last_index + 1` if there are no entries.
    pub first_index: u64,
    /// `first_index - 1` if there are no entries.
    pub last_index: u64,
    /// Index and term up to which the log was truncated; (0, 0) if it never was.
    pub truncated: (u64, u64),
}

impl LogState {
    /// For a shard that was never written.
    pub fn none() -> Self {
        LogState { first_index: 1, ..LogState::default() }
    }
}
