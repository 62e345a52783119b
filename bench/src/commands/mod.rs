//! The commands that measure a moso cluster. Each defines a load, and leaves the rest to the driver.

pub mod capacity;
pub mod cleanup;
pub mod counts;
mod failover;
pub mod latency;
pub mod lifecycle;
pub mod merge;
pub mod panda;
pub mod replay;
pub mod running;
pub mod scale_out;
pub mod soak;
pub mod survive;
