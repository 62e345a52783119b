//! The node's data on disk.
//!
//! ```text
//! DATA/          only its owner can enter it                       private.rs
//!   LOCK         locked while the node runs
//!   IDENTITY     cluster and node that own the folder              identity.rs
//!   SEEN         ids of the other nodes' data folders              identity.rs
//!   REPLICAS     highest incarnation of a replica on this node     identity.rs
//!   KNOWN_SHARDS their number, once the cluster has added some     identity.rs
//!   DAMAGED      damaged replicas, which must not run again        damaged.rs
//!   RESERVE      space reserved for when the disk is full          ../disk/reserve.rs
//!   RESERVE-START  space reserved for starting on a full disk
//!   log/         the Raft log of all shards: segments              log/
//!   shards/S-P/  state of shard S in its replica P: a RocksDB      state.rs
//!   shards/S-P.I/  the same, if it is a snapshot from another node up to entry I
//!   shards/damaged-S-P/  the state of a damaged replica            damaged.rs
//!   sandboxes/   uploads on their way into a shard                  moso-uploads
//!   outgoing/    snapshots being sent, and states being made; deleted at each start
//! ```
//!
//! The log is synced before anything is acknowledged, but the state is not. After a crash, it contains the effects of a
//! prefix of the log, and knows how long that is. The rest of the log is then applied again.

pub mod cleaner;
pub mod crc;
pub mod damaged;
pub mod disk;
pub mod folders;
pub mod identity;
pub mod keys;
pub mod log;
pub mod presence;
pub mod private;
pub mod rocks;
pub mod stale;
pub mod state;
#[doc(hidden)]
pub mod value;

#[cfg(test)]
mod tests;

pub use damaged::{DamagedReplica, DamagedReplicas};
pub use folders::{
    log_dir, outgoing_dir, remove_folder, remove_parts, replica_dir, replicas_on_disk, sandboxes_dir, snapshot_dir,
};
pub use identity::{DataFolder, Identity, Incarnations, Seen, StoreId};
pub use log::{LogOptions, LogState, SegmentLog, ShardAppend, SpaceReclaimer};
pub use rocks::{SharedOptions, SharedRocks};
pub use state::{Applied, Checkpoint, StateBatch, StateStore, is_marked_damaged};

/// The prefix of the targets of this crate's log lines.
pub const LOG_TARGET: &str = module_path!();
