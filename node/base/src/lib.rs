//! What every layer of a node needs: errors, limits, the clock, facts about the process, and supervision of its tasks.

pub mod cgroup;
pub mod clock;
pub mod error;
pub mod limits;
pub mod patience;
pub mod process;
pub mod supervisor;

/// The prefix of the targets of this crate's log lines.
pub const LOG_TARGET: &str = module_path!();
