//! The commands that measure a moso cluster, one module each. `choice` and `failover` are options of `replay` and
//! `running`.

pub mod against;
pub mod broken_sites;
pub mod capacity;
pub mod choice;
pub mod cleanup;
pub mod counts;
mod failover;
pub mod growth;
pub mod latency;
pub mod lifecycle;
pub mod maintenance;
pub mod merge;
pub mod overload;
pub mod pages;
pub mod panda;
pub mod plans;
pub mod replay;
pub mod rest;
pub mod running;
pub mod scale;
pub mod scale_out;
pub mod shares;
pub mod soak;
pub mod survive;
pub mod tasks;
pub mod typed;
pub mod wide_jobs;
