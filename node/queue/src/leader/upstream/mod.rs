//! Follows upstream tasks: those for whose end a task waits, and those whose outputs it reads.
//!
//! They may be in any shard, and do not know their downstream tasks. So each node polls them for the shards that it
//! leads, as its [`Follower`] directs. When an upstream task runs again after its end, [`resume`] reopens its readers.

mod follower;
pub mod resume;
#[cfg(test)]
mod tests;

pub use follower::{Dependencies, Ended, Follower, News, Poll, Query, Response, Wait};

use moso_proto::TaskId;

/// Shard and number of a task that exists or once existed.
pub fn locate(id: u64) -> (u16, u64) {
    (TaskId(id).shard().map_or(0, |shard| shard.0), TaskId(id).seq())
}
