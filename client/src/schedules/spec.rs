//! When a schedule submits its task.

use moso_proto::v1::{self, MissedPolicy, OverlapPolicy, SubmitRequest};
use serde::Serialize;
use std::str::FromStr;
use std::time::Duration;

/// What happens to a period that begins before the schedule's previous task has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Overlap {
    /// The period gets no task.
    #[default]
    Skip,
    /// The period gets a task, which may run alongside the previous one.
    Allow,
}

/// What happens to periods whose task could not be submitted on time, for example because the cluster was down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Missed {
    /// One task is submitted, for the latest period.
    #[default]
    RunOnce,
    /// No task is submitted for a period that began more than five minutes ago.
    Skip,
}

impl FromStr for Overlap {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.to_lowercase() {
            "skip" => Ok(Overlap::Skip),
            "allow" => Ok(Overlap::Allow),
            _ => Err("expected skip or allow".into()),
        }
    }
}

impl FromStr for Missed {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.to_lowercase() {
            "run-once" | "run_once" => Ok(Missed::RunOnce),
            "skip" => Ok(Missed::Skip),
            _ => Err("expected run-once or skip".into()),
        }
    }
}

/// The name and timing of a schedule. The cluster checks them when the schedule is created.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct ScheduleSpec {
    /// Unique among the owner's schedules.
    pub name: String,
    /// Five fields (minute, hour, day of month, month, day of week), six with seconds first, or a word such as `@daily`.
    pub cron: String,
    /// An IANA name such as `Europe/Zurich`.
    pub time_zone: String,
    /// What happens while the previous task has not ended.
    pub overlap: Overlap,
    /// What happens after an outage.
    pub missed: Missed,
    /// How long the jobs of each task may wait before they are closed. `None`: for ever.
    pub expires_after: Option<Duration>,
}

impl ScheduleSpec {
    /// A schedule in UTC, with [`Overlap::Skip`] and [`Missed::RunOnce`].
    pub fn new(name: impl Into<String>, cron: impl Into<String>) -> Self {
        ScheduleSpec {
            name: name.into(),
            cron: cron.into(),
            time_zone: "UTC".into(),
            overlap: Overlap::default(),
            missed: Missed::default(),
            expires_after: None,
        }
    }

    /// Sets the time zone of the cron expression, such as `Europe/Zurich`.
    pub fn time_zone(self, name: impl Into<String>) -> Self {
        ScheduleSpec { time_zone: name.into(), ..self }
    }

    /// Sets what happens while the previous task has not ended.
    pub fn overlap(self, overlap: Overlap) -> Self {
        ScheduleSpec { overlap, ..self }
    }

    /// Sets what happens after an outage.
    pub fn missed(self, missed: Missed) -> Self {
        ScheduleSpec { missed, ..self }
    }

    /// Closes the jobs of each task that are not running after this time.
    pub fn expires_after(self, time: Duration) -> Self {
        ScheduleSpec { expires_after: Some(time), ..self }
    }

    pub(super) fn into_request(self, task: SubmitRequest) -> v1::ScheduleSpec {
        let overlap = match self.overlap {
            Overlap::Skip => OverlapPolicy::Skip,
            Overlap::Allow => OverlapPolicy::Allow,
        };
        let missed = match self.missed {
            Missed::RunOnce => MissedPolicy::RunOnce,
            Missed::Skip => MissedPolicy::Skip,
        };
        // The API reads 0 as no deadline.
        let expires_after_ms =
            self.expires_after.map_or(0, |time| time.as_millis().try_into().unwrap_or(u64::MAX).max(1));
        let ScheduleSpec { name, cron, time_zone, .. } = self;
        v1::ScheduleSpec {
            name,
            cron,
            time_zone,
            overlap: overlap.into(),
            missed: missed.into(),
            task: Some(task),
            expires_after_ms,
        }
    }
}
