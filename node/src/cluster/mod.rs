//! Routing of requests to nodes and shards, and the information that nodes exchange for it.

mod blobs;
pub mod caps;
pub mod dispatch;
pub mod explain;
pub mod hints;
pub mod history;
pub mod info;
pub mod messages;
pub mod placement;
pub mod pools;
pub mod router;
pub mod successors;
pub mod usage;
pub mod workflows;
