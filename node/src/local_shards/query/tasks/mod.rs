//! Calls that read or change tasks.

mod downstream;
mod ended;
mod extend;
pub(super) mod files;
mod notices;
mod outputs;
mod priorities;
mod retry;
pub(super) mod workflows;
