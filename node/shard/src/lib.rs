//! Replication of a group's state: Raft and everything above it, without sockets, disk, clock or threads. The node and
//! the simulator run the same code.
//!
//! | layer | what it does |
//! |---|---|
//! | [`lifecycle`] | which replicas a node opens and destroys |
//! | [`leadership`] | which replica should lead, given each node's [`pace`] |
//! | [`group::Group`] | the turn: what happens to messages, log, state and replies, in which order |
//! | [`core::Core`] | commands on their way into the log and to their replies; leadership |
//! | [`Machine`] | the state: [`jobs`], or the operator's [`objects`] |
//! | [`Replica`] | Raft, with checked messages and a log that is written asynchronously |
//!
//! What the layers above a [`Replica`] rely on:
//!
//! - An entry is handed out for applying only when a majority has it on disk, this replica included.
//! - Votes and acknowledgements leave only after what they promise is on disk.
//! - Bytes from a peer never panic and never reach Raft before [`Replica::step`] has checked them.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod cache;
mod config;
pub mod core;
mod error;
pub mod followers;
pub mod group;
mod inbound;
pub mod jobs;
pub mod leadership;
pub mod lifecycle;
pub mod limits;
pub mod members;
pub mod objects;
mod output;
pub mod pace;
mod pacing;
mod pending;
mod prepared;
mod quorum;
mod replica;
mod snapshots;
mod spare;
mod storage;
mod terms;
mod transfers;
pub mod wire;

#[cfg(test)]
mod tests;

pub use self::core::machine::{self, Machine};
pub use config::ReplicaConfig;
pub use error::{Error, Result};
pub use output::{Append, Committed, Output, Payload, PeerProgress, Position, Read, Role};
pub use pending::Pending;
pub use quorum::QuorumLease;
pub use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, HardState, Message, MessageType,
};
pub use replica::{Replica, Stale};
pub use storage::{BOOTSTRAP, Durable, LogReader};
pub use transfers::{Floors, TransferProgress};
