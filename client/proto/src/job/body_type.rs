//! The body types that `moso worker` runs.

/// A plain command.
pub const COMMAND: &str = "command";
/// A command with input or output files.
pub const WITH_FILES: &str = "command with files";
/// A command that may depend on another step or task.
pub const IN_STEPS: &str = "command in steps";
/// A command that runs in its submitter's environment.
pub const WITH_ENVIRONMENT: &str = "command with environment";
/// A command with a copy of its script, with resource limits, or with a compressed environment.
pub const WITH_ATTACHMENTS: &str = "command with attachments";

/// All types that run as a process. Their leases name the job's owner, so that workers can keep users apart.
pub const PROCESSES: &[&str] =
    &[COMMAND, WITH_FILES, IN_STEPS, WITH_ENVIRONMENT, WITH_ATTACHMENTS, crate::call::PYTHON];
