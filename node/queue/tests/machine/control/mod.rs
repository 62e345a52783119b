//! Tests the rules for retries, amendments and actions on a real machine, without a node.

mod act;
mod amend;
pub mod bulk;
mod cluster;
mod overtaken;
mod retry;
mod revise;
