//! Files that the cluster keeps for its users: code, lists of input files, what builds have made. Both moso's own API and
//! PanDA's store them here.
//!
//! A file arrives on this node's disk (`receive`), and then becomes a blob of a data shard (`stored`).

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod disk;
mod host;
pub mod limits;
pub mod names;
mod receive;
mod slots;
mod stored;

pub use disk::{Incoming, Sandboxes, hex, on_disk, unhex};
pub use host::{Chunks, Hash, Host};
pub use receive::{Rejected, deadline};
pub use stored::{Content, Naming, StoredFile, Uploads, new_content};
