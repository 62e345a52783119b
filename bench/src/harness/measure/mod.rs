//! Measures latencies, gaps in dispatch, and the resources that the nodes use.

pub mod budget;
pub mod flow;
pub mod histogram;
pub mod meter;
pub mod monitor;
pub mod rate;
pub mod threads;
