//! Simulates the scheduling of a whole cluster in virtual time, with the functions that a node calls. Hints and usage
//! arrive late, requests run concurrently, and leaders lose their memory. Replication is left to the simulator in the
//! top-level `tests` directory.

#![allow(clippy::unwrap_used)]

mod caps;
mod cluster;
mod fairness;
mod filling;
mod max_running;
mod obstacles;
mod order;
mod random;
mod reports;
mod reservation;
mod shard;
mod workload;
