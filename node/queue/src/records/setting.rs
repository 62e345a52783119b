//! The settings that an owner can change while a task is live.

use super::task::Task;
use moso_proto::level;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Add variants only at the end, because the log stores their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TaskSetting {
    MaxRunning(u32),
}

impl TaskSetting {
    /// Its name in error messages, and the feature level that it needs.
    pub fn feature(&self) -> (&'static str, u32) {
        match self {
            TaskSetting::MaxRunning(_) => ("the limit on running jobs", level::SCHEDULER),
        }
    }

    pub(crate) fn apply(self, task: &mut Task) {
        match self {
            TaskSetting::MaxRunning(jobs) => task.max_running = jobs,
        }
    }
}

/// The text for the audit log.
impl fmt::Display for TaskSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskSetting::MaxRunning(jobs) => write!(f, "max_running is {jobs}"),
        }
    }
}
