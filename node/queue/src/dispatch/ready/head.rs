//! What orders the tasks and single jobs of a class.

/// The first task or job in a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Head {
    pub due_ms: u64,
    pub seq: u64,
    pub submitted_ms: u64,
}
