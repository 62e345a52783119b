//! The meta group's state machine. It holds the operator's objects (queues, shares, users, time-outs, settings, nodes
//! and the shard table), each with a version, an author and its latest changes.
//!
//! A change is a [`MetaCommand`] in the log of shard 0. Every replica applies it with [`MetaMachine::apply`], stores
//! the result of [`MetaMachine::take_dirty`] together with the applied index, and creates a [`MetaView`], which the
//! rest of the node reads. Nothing here uses a clock, random numbers or the disk.

pub mod audit;
mod check;
pub mod command;
pub mod example;
pub mod growth;
mod growth_record;
pub mod homes;
pub mod limits;
pub mod lost_body;
pub mod machine;
mod old_users;
pub mod placement;
pub mod repair;
mod replay;
mod site;
pub mod state;
pub mod stopping;
#[cfg(test)]
mod tests;
pub mod view;
pub mod voters;

pub use audit::{AuditEntry, AuditEvent};
pub use command::MetaCommand;
pub use machine::MetaReply;
pub use old_users::MERGED_KINDS;
pub use site::{DEFAULT_CPU, Features, Site};
pub use state::MetaMachine;
pub use view::{MetaView, QueueEntry, ShareEntry, Traits, UserEntry};

use serde::{Deserialize, Serialize};

/// The share of jobs that name none. Created with the cluster, and never deleted.
pub const SHARE_UNDEFINED: &str = "Undefined";
/// Name of the only object of kind `timeouts`.
pub const TIMEOUTS_NAME: &str = "default";
/// Name of the only object of kind `rules`.
pub const RULES_NAME: &str = "default";
/// Name of the only object of kind `shards`.
pub const SHARDS_NAME: &str = "table";
/// Name of the user whose limits apply to all users without their own.
pub const USER_DEFAULT: &str = "*";

/// A version of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// See [`moso_proto::object::kind`].
    pub kind: String,
    /// Unique within the kind.
    pub name: String,
    /// Number of the change that created this version. All objects share one counter, from 1.
    pub version: u64,
    /// Canonical JSON of the object. Empty if this change deleted it.
    pub json: String,
    pub author: String,
    /// Time of the change, Unix ms by the leader's clock.
    pub time_ms: u64,
    /// Number of a queue, share or user, from 1. Never reused, not even if an object is deleted and created again. For
    /// a node its number, for other kinds 0.
    pub id: u32,
}

/// Why a replica of the meta group must stop: its state would differ from that of the others. No client can cause this,
/// since nodes create the commands and this module the records.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// A command that this version cannot decode. The operator must run at least the version that wrote it.
    #[error("meta command cannot be read: {0}")]
    Command(String),
    /// A stored record is damaged or from a newer version. The operator must replace the replica.
    #[error("meta record {key} cannot be read: {error}")]
    Record {
        /// The record's key, hexadecimal.
        key: String,
        error: String,
    },
}
