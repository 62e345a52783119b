//! A moso node. It adds sockets, disk and clock to the pure crates `moso-queue` (what happens to jobs) and `moso-shard`
//! (how replicas agree on it). The pages in `docs/` describe the architecture and the path of a job.
//!
//! A request goes down these layers, and no layer imports one above it (`tests/layers.rs` checks that):
//!
//! ```text
//! serve/         ports and access control: gRPC, pages, PanDA, other nodes
//! coordination/  which node and which shard: routing, dispatch, hints, placement
//! data_tools/    commands for a stopped node's data: verify, dump, recover, restore
//! local_shards/  replicas, the threads that own them, and requests to them
//! shared_state/  what all threads of a node share
//! net/           TLS, and the connections between nodes
//! config/        what the operator set
//! model/         data that calls and hints carry
//! ```
//!
//! Below them, `moso-store` has the data on disk, and `moso-base` has errors, limits, the clock and the supervisor.
//!
//! On top, `node.rs` puts a node together, `cli.rs` reads the command line, and `program.rs` runs it. `check/`
//! finds what would keep a node from working, `open_files.rs` watches its limit, and `hangup.rs` takes care of SIGHUP.

pub mod check;
pub mod cli;
pub mod config;
pub mod coordination;
pub mod data_tools;
pub mod hangup;
pub mod local_shards;
mod log_filter;
pub mod model;
pub mod net;
pub mod node;
mod open_files;
pub mod program;
pub mod serve;
pub mod shared_state;

pub use moso_queue::meta::stopping;
