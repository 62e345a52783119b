//! The shards on this node: the threads that own replicas, and access to the shards led here.
//!
//! ```text
//! local.rs lease.rs query.rs      access: commands and results; leases; queries
//! reactor.rs mailbox.rs ticks.rs  a task that owns replicas; its queues; its timer
//! group.rs log_writer.rs outbound.rs maintenance.rs a replica; log writes; messages; flushes, truncation, leaderships
//! open.rs machine.rs salvage.rs bootstrap.rs        loading from disk; damaged replicas; a new cluster's replicas
//! replicas.rs moves.rs snapshot/  opening and destroying replicas; the steps of moves; snapshots from leader to follower
//! ```

pub mod bootstrap;
pub mod calls;
pub mod cleaning;
pub mod gather;
pub mod group;
pub mod lease;
pub mod local;
pub mod log_writer;
pub mod machine;
pub mod mailbox;
pub mod maintenance;
pub mod moves;
pub mod open;
pub mod outbound;
pub mod query;
pub mod reactor;
pub mod replicas;
pub mod salvage;
pub mod scrub;
pub mod snapshot;
pub mod state_writer;
pub mod ticks;
