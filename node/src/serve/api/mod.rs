//! The gRPC services. They check and translate calls, and pass them to the router and the dispatcher.

pub mod admin;
pub mod caller;
pub mod datasets;
mod dry_run;
pub mod files;
pub mod fingerprint;
#[doc(hidden)]
pub mod frames;
pub mod health;
pub mod jobs;
pub mod login;
mod offer;
pub mod output;
pub mod provisioning;
pub mod reflection;
pub mod selector;
mod tasks;
pub mod workers;

pub use moso_queue::leader::admission::check;
