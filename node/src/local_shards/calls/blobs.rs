//! Calls that read or change the blobs of a shard.

use bytes::Bytes;
use moso_queue::records::blob::Blob;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetBlob {
    pub name: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadChunk {
    pub content: [u8; 16],
    pub number: u32,
}

/// Lists the blobs that were kept for the task with this id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BlobsOfTask {
    pub task: u64,
}

/// Asks whether a workflow keeps the blob with this name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IsBlobKept {
    pub name: String,
}

/// Asks whether an owner has a live or unsuccessful plain task that was created from this Unix time on, and before the one
/// with this number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HasEarlierTask {
    /// `None`: anybody.
    pub owner: Option<String>,
    pub from_ms: u64,
    pub before: u64,
}

/// The reply is the blob after the change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangeBlob {
    /// Adds a blob that stands for content on its way to the blob with this name.
    Begin { upload: Blob, name: String },
    /// Stores a chunk of the upload with this name, unless that has been completed or deleted.
    Chunk { name: String, number: u32, bytes: Bytes },
    /// Adds or replaces a blob. Its content is `chunk`, or is taken over from the blob named `upload`.
    Put { blob: Blob, chunk: Option<Bytes>, upload: Option<String>, replaces_foreign: bool },
    /// Protects a blob from deletion.
    Keep { name: String, keep: Keep },
    /// Replaces or deletes a blob unless it has changed.
    Swap { old: Blob, new: Option<Blob> },
}

/// Like [`ChangeBlob`], for a file that the cluster has accepted before. So it is exempt from its owner's quota, and gives
/// way to any blob of its name, which must be newer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdoptBlob {
    pub change: ChangeBlob,
}

/// Why a blob must stay.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Keep {
    /// Refuses blobs of other owners, as if they were missing.
    pub owner: Option<String>,
    /// It stays at least for this long, ms, and usually twice as long.
    pub for_ms: u64,
    pub shard: Option<u16>,
    pub task: Option<u64>,
}

/// Finds the numbers of the tasks that list a file, whether or not they have ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TasksWithFile {
    pub name: String,
    pub limit: usize,
}
