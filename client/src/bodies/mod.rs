//! The job bodies that `moso worker` runs.

pub mod command;
pub mod staged;
