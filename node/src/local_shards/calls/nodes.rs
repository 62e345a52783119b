//! Calls to a particular node, and to the meta group's leader.

use crate::local_shards::snapshot::ChunkHead;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MetaQueryCall {
    Get {
        kind: String,
        name: String,
    },
    List {
        kind: String,
    },
    /// Changes of an object, newest first.
    History {
        kind: String,
        name: String,
    },
    /// Entries of the audit log, newest first, each wrapped in an object.
    Audit {
        since_ms: u64,
        /// Empty: all users.
        user: String,
        /// Only entries with a lower number; 0: start at the newest.
        before: u64,
        limit: usize,
    },
}

/// Asks what the workers of a queue have offered at a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetOffers {
    pub queue: u32,
}

/// Asks for a node's load since the last such call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetLoad {}

/// Lists a node's workers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListWorkers {
    /// `None`: all queues.
    pub queue: Option<u32>,
    pub limit: usize,
}

/// Asks which nodes another node knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetNodes {}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownNodes {
    /// The version of the objects.
    pub version: u64,
    /// The peer address of each node.
    pub addresses: BTreeMap<u32, String>,
}

/// A part of a file of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotChunk {
    pub head: ChunkHead,
    pub bytes: Bytes,
}

/// Asks any replica for its copy of a job's body.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetBody {
    pub seq: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BodyCopy {
    pub body: Option<Bytes>,
    /// The index up to which its state was written, or `u64::MAX` if waiting would not help.
    pub written: u64,
}
