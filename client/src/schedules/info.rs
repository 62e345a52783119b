//! The state of a schedule.

use super::spec::{Missed, Overlap};
use bytes::Bytes;
use moso_proto::v1::{MissedPolicy, OverlapPolicy, ScheduleView};
use serde::Serialize;

/// A schedule and what it has done so far. Times are Unix times in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The owner of the schedule and its tasks.
    pub owner: String,
    /// Unique among the owner's schedules.
    pub name: String,
    /// Who last declared it. Its tasks are submitted on their behalf. Empty in a cluster without authentication.
    pub author: String,
    /// The cron expression.
    pub cron: String,
    /// The time zone of the expression.
    pub time_zone: String,
    /// What happens while the previous task has not ended.
    pub overlap: Overlap,
    /// What happens after an outage.
    pub missed: Missed,
    /// How many milliseconds the jobs of each task may wait before they are closed.
    pub expires_after_ms: Option<u64>,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// The group of its tasks.
    pub group: String,
    /// The queue of its tasks.
    pub queue: String,
    /// The number of jobs in each task.
    pub jobs: u32,
    /// When the schedule was created.
    pub created_ms: u64,
    /// The next five periods, or only the first in a list. Empty while the schedule is paused.
    pub next_ms: Vec<u64>,
    /// The latest task.
    pub last_task_id: Option<u64>,
    /// The period of that task.
    pub last_period_ms: Option<u64>,
    /// The number of periods that got a task.
    pub fired_periods: u64,
    /// The number of periods that got no task because the previous one had not ended.
    pub skipped_periods: u64,
    /// The number of periods that got no task because the cluster was down or refused it.
    pub missed_periods: u64,
    /// Why the latest submission failed. The next successful submission clears it.
    pub last_error: Option<String>,
    /// When that submission failed.
    pub last_error_ms: Option<u64>,
    /// When the operator's rights end that its task needs, unless it is [renewed](super::ScheduleHandle::renew). `None`: it
    /// needs none.
    pub rights_until_ms: Option<u64>,
    /// The body type (or kind) of the jobs. `None` in lists, and if the caller may not read the owner's jobs.
    pub body_type: Option<String>,
    /// The body of the first job, under the same conditions.
    #[serde(skip)]
    pub body: Option<Bytes>,
}

impl From<ScheduleView> for ScheduleInfo {
    fn from(view: ScheduleView) -> Self {
        let overlap = match view.overlap() {
            OverlapPolicy::Skip => Overlap::Skip,
            OverlapPolicy::Allow => Overlap::Allow,
        };
        let missed = match view.missed() {
            MissedPolicy::RunOnce => Missed::RunOnce,
            MissedPolicy::Skip => Missed::Skip,
        };
        let work = view.task.unwrap_or_default();
        let own_body = work.jobs.into_iter().next().map(|job| job.body).filter(|body| !body.is_empty());
        let (body_type, body) = work.task.map(|task| (task.body_type, own_body.unwrap_or(task.body))).unzip();
        let (has_task, has_error) = (view.last_task_id > 0, !view.last_error.is_empty());
        ScheduleInfo {
            owner: view.owner,
            name: view.name,
            author: view.author,
            cron: view.cron,
            time_zone: if view.time_zone.is_empty() { "UTC".into() } else { view.time_zone },
            overlap,
            missed,
            expires_after_ms: Some(view.expires_after_ms).filter(|ms| *ms > 0),
            paused: view.paused,
            group: view.group,
            queue: view.queue,
            jobs: view.jobs,
            created_ms: view.created_ms,
            next_ms: view.next_ms,
            last_task_id: has_task.then_some(view.last_task_id),
            last_period_ms: has_task.then_some(view.last_period_ms),
            fired_periods: view.fired_periods,
            skipped_periods: view.skipped_periods,
            missed_periods: view.missed_periods,
            last_error: has_error.then_some(view.last_error),
            last_error_ms: has_error.then_some(view.last_error_ms),
            rights_until_ms: Some(view.rights_until_ms).filter(|ms| *ms > 0),
            body_type,
            body,
        }
    }
}
