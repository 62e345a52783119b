//! Calls about the cluster itself: its status, objects, users, workers and backups.

pub mod admin;
pub mod backup;
pub mod login;
pub mod objects;
pub mod provision;
pub mod status;
pub mod user;
