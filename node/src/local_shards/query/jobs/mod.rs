//! Calls about particular jobs.

mod actions;
pub(super) mod attempts;
pub(super) mod awaited;
pub(super) mod batch_jobs;
mod lost_output;
