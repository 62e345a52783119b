//! The job bodies that `moso worker` runs.

pub mod command;
pub mod shell;
pub mod staged;
