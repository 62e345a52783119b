//! Decides whether a submission is accepted, and turns it into a command.
//!
//! The node first fetches the [`Prerequisites`] of a request, and then calls [`admit`] or [`admit_task`]. Afterwards it
//! charges the jobs to the caller's rate and live-job limits, which depend on counters of its own.

pub mod authorship;
pub mod capacity;
pub mod check;
pub mod extension;
pub mod space;
mod steps;
pub mod stored;
mod submission;
#[cfg(test)]
mod tests;

pub use steps::{AdmittedTask, TaskExtras, Upstream, admit_task, step_needs};
pub use submission::{Facts, Prerequisites, Rejection, admit, undefined_limit, unknown};
