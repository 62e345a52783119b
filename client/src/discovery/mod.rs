//! Finds a cluster and the credentials for it, and connects to it.

pub mod connect;
pub mod discover;
pub mod settings;
