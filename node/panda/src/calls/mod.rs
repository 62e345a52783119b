//! The handlers of the calls. `v1` and `old` have a row for each.

pub mod batch_jobs;
pub mod creds;
pub mod debug;
pub mod demand;
pub mod files;
pub mod harvester;
pub mod jobs;
pub mod library;
pub mod login;
pub mod old;
pub mod pilot;
pub mod statics;
pub mod stats;
pub mod tasks;
pub mod unsupported;
pub mod v1;
pub mod worker;
