//! What both the command and the pages ask the cluster, where the answer takes several calls.

pub mod names;
pub mod progress;
pub mod waits;
