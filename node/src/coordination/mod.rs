//! Routing of requests to nodes and shards, and the information that nodes exchange for it.

mod batch_jobs;
mod blobs;
pub mod caps;
pub mod deletion;
pub mod demand;
pub mod dispatch;
mod dry_run;
pub mod exclusions;
pub mod explain;
pub mod hints;
pub mod history;
pub mod homes;
pub mod info;
pub mod messages;
pub mod migration;
pub mod outlook;
pub mod placement;
pub mod pools;
pub mod rebalance;
pub mod router;
pub mod successors;
pub mod upstream;
pub mod usage;
pub mod workflows;
