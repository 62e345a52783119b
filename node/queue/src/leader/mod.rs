//! Decisions that a leader makes outside the log, from the state machine and from facts that its caller supplies.

pub mod admission;
pub mod control;
pub mod duties;
pub mod feeding;
#[cfg(test)]
mod fixtures;
pub mod homes;
pub mod leases;
pub mod ready_jobs;
pub mod retry;
pub mod returns;
pub mod rights;
pub mod schedules;
pub mod select;
pub mod task_views;
pub mod upstream;
