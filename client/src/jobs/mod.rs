//! Calls that submit, read and change jobs and tasks.

mod act;
mod counts;
mod datasets;
pub mod files;
pub mod lists;
pub mod partial;
pub mod query;
pub mod submit;
pub mod tasks;
pub mod watch;
