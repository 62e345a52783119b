//! What the command, the pages and the Python package share: answers that take several calls to the cluster, and numbers,
//! sizes and times as people read and write them.

pub mod names;
pub mod parse;
pub mod progress;
pub mod terminal;
pub mod text;
pub mod waits;
