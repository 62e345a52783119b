//! Commands for those who run a cluster.

pub mod audit;
#[cfg(feature = "server")]
pub mod backup;
pub mod ca;
mod cluster;
#[cfg(feature = "server")]
pub mod doctor;
mod dry_run;
pub mod members;
mod moves;
pub mod policy;
pub mod queue;
pub mod rules;
pub mod settings;
#[cfg(feature = "server")]
pub mod setup;
pub mod shares;
#[cfg(feature = "server")]
pub mod up;
pub mod users;
