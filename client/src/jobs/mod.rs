//! Calls that submit, read and change jobs and tasks.

mod bulk;
mod counts;
mod datasets;
pub mod files;
pub mod lists;
pub mod partial;
pub mod query;
mod selections;
pub mod submit;
pub mod tasks;
pub mod watch;
