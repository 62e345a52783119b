//! How tasks that were accepted below feature level 10 are split. They must keep exactly their jobs.
//!
//! Their lists of files are part of their parameters, or are read from their parent's reports whenever a job is made.

pub mod chain;
pub mod secondary;
pub mod slicer;
pub mod split;
