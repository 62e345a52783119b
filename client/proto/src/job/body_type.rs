//! The body types that `moso worker` runs.

/// A plain command.
pub const COMMAND: &str = "command";
/// A command with files, steps or its submitter's environment.
pub const STAGED: &str = "command with attachments";
/// Further names that stored tasks have for [`STAGED`]. New tasks never get them.
pub const STORED_STAGED: [&str; 3] = ["command with files", "command in steps", "command with environment"];

/// Stands in a [`STAGED`] body for the inherited variables that its reader may not see.
pub const HIDDEN_VARIABLES: &str = "(visible only to the owner and operators)";

/// All types that run as a process. Their leases name the job's owner, so that workers can keep users apart.
pub const PROCESSES: &[&str] =
    &[COMMAND, STAGED, STORED_STAGED[0], STORED_STAGED[1], STORED_STAGED[2], crate::call::PYTHON];
