//! Blobs: files that a shard keeps for their owners, such as code and lists of input files.
//!
//! A blob's chunks go through the log and are rows of the state. So blobs are replicated, moved and backed up with
//! their shard, and take no memory. The leader reads a blob's row, and proposes the change with what it has read.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Bytes in every chunk but the last. An entry of this size delays others by about a millisecond.
pub const CHUNK_BYTES: usize = 256 << 10;
/// A blob counts at least this much towards its owner's quota, which so limits their number too.
const COUNTED_BYTES_MIN: u64 = 4 << 10;

/// How often blobs have changed, for 32 sets of names. Changes in different sets do not disturb each other.
pub type Rounds = [u32; 32];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// Chooses the shard.
    pub name: Box<str>,
    pub owner: Arc<str>,
    /// Names its chunks. It begins with the time, as a submission id does.
    pub content: [u8; 16],
    pub bytes: u64,
    /// From then on it is deleted unless a task needs it, Unix ms.
    pub expires_ms: u64,
    /// Shards with workflows that may keep it. A shard is added before such a workflow is submitted.
    pub shards: Vec<u16>,
    /// Id of a further task that needs it; 0: none.
    pub task: u64,
    /// Kept for the API through which it was stored.
    pub note: Box<str>,
}

impl Blob {
    pub fn chunks(&self) -> u32 {
        self.bytes.div_ceil(CHUNK_BYTES as u64) as u32
    }

    /// When its upload began, Unix ms.
    pub fn stored_ms(&self) -> u64 {
        self.content[..6].iter().fold(0, |ms, &byte| ms << 8 | u64::from(byte))
    }

    pub(crate) fn counted_bytes(&self) -> u64 {
        self.bytes.max(COUNTED_BYTES_MIN)
    }

    /// Its place in [`Rounds`].
    pub(crate) fn set(&self) -> usize {
        (crate::base::hash::fingerprint(0, self.name.as_bytes()) % Rounds::default().len() as u64) as usize
    }
}

/// Replaces descriptions of blobs, stores a chunk, or both.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BlobChange {
    /// [`Machine::blob_rounds`](crate::Machine::blob_rounds) before the descriptions were read. If one of these blobs
    /// may have changed since, the command changes nothing.
    pub rounds: Rounds,
    /// As they were read. Their chunks are deleted too, unless `add` has the same.
    pub remove: Vec<Blob>,
    pub add: Option<Blob>,
    /// Content, number and bytes. Unless its blob is new, that must be in both `remove` and `add`, or a late chunk
    /// would outlast it.
    pub chunk: Option<([u8; 16], u32, Bytes)>,
    /// Maximum size of all blobs of the new blob's owner in this shard.
    pub quota_bytes: u64,
}
