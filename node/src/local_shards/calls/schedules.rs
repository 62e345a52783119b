//! Calls that read a shard's schedules.

use moso_queue::records::schedule::ScheduleKey;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GetSchedule {
    pub key: ScheduleKey,
}

/// Lists schedules in the order of their keys, without their templates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ListSchedules {
    pub from: ScheduleKey,
    /// Whether the list ends with the last schedule of the owner in `from`.
    pub one_owner: bool,
    pub limit: usize,
}
