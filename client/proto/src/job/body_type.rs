//! The body types that `moso worker` runs.
//!
//! A worker ignores the fields of a body that it does not know, and leases only the types that it names. So a release that
//! adds a rule to staged commands or Python calls gives them a new name, and adds the previous one to the stored names.

use crate::call::{PYTHON, STORED_PYTHON};

/// A plain command.
pub const COMMAND: &str = "command";
/// A command with files, steps or its submitter's environment.
pub const STAGED: &str = "staged command";
/// Further names that stored tasks have for [`STAGED`]. New tasks never get them.
pub const STORED_STAGED: [&str; 4] =
    ["command with files", "command in steps", "command with environment", "command with attachments"];

/// Stands in a [`STAGED`] body for the inherited variables that its reader may not see.
pub const HIDDEN_VARIABLES: &str = "(visible only to the owner and operators)";

/// All types that run as a process. Their leases name the job's owner, so that workers can keep users apart.
pub const PROCESSES: &[&str] =
    &[COMMAND, STAGED, STORED_STAGED[0], STORED_STAGED[1], STORED_STAGED[2], STORED_STAGED[3], PYTHON, STORED_PYTHON];
