//! The workers of a run: the client crate's, and bare sessions.

pub mod account;
pub mod bystanders;
pub mod fleet;
pub mod holder;
pub mod holders;
pub mod lease_check;
pub mod shipped;
pub mod worker;
