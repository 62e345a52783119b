//! The sizes of the inputs of an array's jobs.

use serde::{Deserialize, Serialize};

/// The input that the jobs of an array copy to their workers, and that is added to the disk that they need.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InputSizes {
    /// Of each job but the larger ones. In a task's record: the part of its class's disk that is for input.
    pub usual_mib: u32,
    /// Position and input of jobs that have more. Empty in a task's record.
    pub larger: Vec<(u32, u32)>,
}
