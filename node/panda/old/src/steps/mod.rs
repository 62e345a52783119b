//! Old tasks with steps. `moso-panda` handles them like its own, except for what depends on their lists of files.

pub mod change;
pub mod files;
pub mod follow;
