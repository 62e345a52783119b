//! Calls about particular jobs.

mod actions;
pub(super) mod attempts;
mod awaited;
pub(super) mod batch_jobs;
mod lost_output;
