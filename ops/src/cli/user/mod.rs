//! Commands for those who submit, run and follow jobs.

pub mod act;
mod change;
pub mod data;
mod extend;
mod files;
pub mod history;
pub mod jobs;
pub mod login;
pub mod logs;
mod many;
pub mod notify;
mod partial;
mod plan;
#[cfg(feature = "server")]
pub mod provision;
pub mod schedule;
pub mod status;
mod steps;
pub mod submit;
pub mod tasks;
pub mod wait;
pub mod watch;
pub mod web;
#[cfg(feature = "server")]
pub mod worker;
pub mod workers;
