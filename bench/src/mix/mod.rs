//! Workloads that are as untidy as real ones, for `soak`, `capacity` and `compare`.
//!
//! `draw`, `record` and `checks` are pure. `service` and `grid` apply the load, and `run` takes either through its steps.

mod checks;
pub mod draw;
mod grid;
mod kills;
mod load;
mod operator;
pub mod plan;
mod readings;
mod record;
pub mod report;
mod run;
pub mod service;
mod shared;
mod starts;

pub use checks::{Check, HISTORY_LAG_MAX};
pub use run::run;
