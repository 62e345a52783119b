//! The settings that an owner can change while a task is live.

use super::plan::{Plan, Rank};
use super::task::Task;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Add variants only at the end, because the log stores their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TaskSetting {
    MaxRunning(u32),
    Rank(Rank),
}

impl TaskSetting {
    /// Its name in error messages.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            TaskSetting::MaxRunning(_) => "the limit on running jobs",
            TaskSetting::Rank(_) => "the rank of a task",
        }
    }

    pub(crate) fn apply(self, task: &mut Task) {
        match self {
            TaskSetting::MaxRunning(jobs) => task.max_running = jobs,
            TaskSetting::Rank(rank) => task.plan.get_or_insert_with(|| Box::new(Plan::open())).policy.rank = rank,
        }
    }
}

/// The text for the audit log.
impl fmt::Display for TaskSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TaskSetting::MaxRunning(jobs) => write!(f, "max_running is {jobs}"),
            TaskSetting::Rank(rank) => write!(f, "rank is {}", rank.get()),
        }
    }
}
