//! Merge jobs that read *groups* of outputs.
//!
//! The jobs of different samples finish in any order, so the outputs that belong into one file are no range. The shard's
//! leader proposes groups for a merge step that reads [slices](super::slices). If its jobs are retried, they wait until
//! the leader has divided those groups that exceed the task's current limits.

use crate::records::ranges::Ranges;
use serde::{Deserialize, Serialize};

/// What one merge job reads. Each group is a row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Finished jobs of the work, numbered in the order in which they finished.
    pub outputs: Ranges,
    /// The position of one of these jobs, after whose input the merged files may be named.
    pub writer: u32,
    pub disk_mib: u32,
}

/// Adds a merge job for each new group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grouped {
    /// The number of merge jobs before the change. Each change adds some, so a repeated or late one is ignored.
    pub jobs: u32,
    pub added: Vec<Group>,
    pub source: GroupSource,
}

/// Where the outputs of new groups come from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GroupSource {
    /// They are the next so many outputs.
    New(u32),
    /// They are taken from the retried jobs at these positions, which keep these groups. If there are none, the retried
    /// jobs may start.
    Retried(Vec<(u32, Group)>),
}
