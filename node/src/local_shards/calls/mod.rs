//! The requests that nodes send to each other, and their replies. `node/docs/formats.md` explains how to add a field or a
//! call.

mod blobs;
mod bulk;
mod commands;
mod jobs;
mod lists;
mod nodes;
mod schedules;
mod table;
mod tasks;
#[cfg(test)]
mod tests;

pub use blobs::*;
pub use bulk::*;
pub use commands::*;
pub use jobs::*;
pub use lists::*;
pub use nodes::*;
pub use schedules::*;
pub use table::{Read, Receive, Write, decode, is_read_or_write};
pub use tasks::*;
