//! Errors of a shard's replication. Each one says who must act.

use std::io;
use std::sync::Arc;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The settings are inconsistent, the configuration does not include this replica, or the data needs a newer
    /// version. The operator must correct that.
    #[error("shard {shard}: {reason}")]
    Config { shard: u16, reason: String },

    /// This replica's data on disk is inconsistent, or contradicts what it acknowledged earlier. It must not run again
    /// under this id: the operator must replace it with a new one.
    #[error("shard {shard}: replica {peer} is damaged and must be replaced: {reason}")]
    Damaged {
        shard: u16,
        peer: u64,
        /// What is missing or inconsistent.
        reason: String,
    },

    /// The log could not be read. The node must stop; the operator must check its disk.
    #[error("shard {shard}: the log cannot be read: {source}")]
    LogRead {
        shard: u16,
        /// The reader's error.
        source: Arc<io::Error>,
    },

    /// This replica does not lead. The caller must go to the leader, if it is known.
    #[error("this node is not the leader of shard {shard}")]
    NotLeader {
        shard: u16,
        /// The leader's replica id, as far as this replica knows.
        leader: Option<u64>,
    },

    /// Temporarily impossible. Nothing was done; the caller may retry.
    #[error("shard {shard}: retry later: {reason}")]
    Busy {
        shard: u16,
        /// What is full or in progress.
        reason: &'static str,
    },

    /// The payload is empty or too large for an entry. The caller must change it.
    #[error("invalid entry size: {bytes} bytes; the limits are 1 to {max}")]
    EntrySize { bytes: usize, max: usize },

    /// A peer sent something that no replica sends. It was dropped without other effects. Raft resends what matters.
    #[error("message refused: {0}")]
    Refused(&'static str),
    /// Bytes that this version cannot read. From a peer: drop the message and close the connection. From disk: the
    /// replica is damaged.
    #[error("malformed: {0}")]
    Malformed(&'static str),
}
