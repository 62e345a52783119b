//! Moves uploads and notifications from where earlier versions kept them into the data shards.
//!
//! An old upload is an object of the meta group that names a file on the disks of some nodes. The old notifications of a
//! task are an object of the meta group too. Nothing writes either any more, so their number only falls.
//!
//! An object is first copied to its shard, which keeps what it already has, and is then deleted by version. So any node
//! may move any object, at the same time as others, and may crash at any point. The meta group's leader moves all of
//! them ([`Migration::run`]), and a node that needs one earlier moves it itself.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod copy;
mod folder;
mod host;
mod migration;
mod notices;
mod objects;
mod restore;
#[cfg(test)]
mod tests;
mod uploads;

pub use folder::{ChunkRequest, UploadPart};
pub use host::Host;
pub use migration::{Migration, check_complete, may_have_upload};
pub use restore::{MissingUploads, missing_uploads};
