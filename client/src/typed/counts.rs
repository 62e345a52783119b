//! Counts a queue's jobs by their kind, and its failed jobs by their error.

use super::Queue;
use crate::{Code, Error, Result};
use moso_proto::v1;
use serde::Serialize;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The jobs of one kind in a queue, returned by [`Queue::counts`].
///
/// Each number is that of the jobs in the [`JobState`](crate::JobState) with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KindCount {
    /// The name of the kind.
    pub kind: String,
    /// Jobs that wait for their start time.
    pub scheduled: u64,
    /// Jobs that wait for the delay before their next attempt to pass.
    pub retrying: u64,
    /// Jobs that wait for other jobs.
    pub waiting: u64,
    /// Jobs that are on hold.
    pub held: u64,
    /// Jobs that wait for a worker.
    pub ready: u64,
    /// Jobs that a worker has.
    pub running: u64,
    /// Jobs that will not be retried automatically.
    pub failed: u64,
    /// Jobs that a user or operator has killed.
    pub cancelled: u64,
    /// Jobs that the cluster has ended.
    pub closed: u64,
    /// Since when the oldest of the `ready` jobs has been ready, rounded down to a second.
    pub oldest: Option<SystemTime>,
}

/// Jobs that have failed with the same error, returned by [`JobQuery::failures`](crate::JobQuery::failures).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FailureGroup {
    /// The error, with `#` for each word that has a digit. Pass it to [`JobQuery::failure`](crate::JobQuery::failure).
    pub failure: String,
    /// The number of jobs.
    pub jobs: u64,
    /// The ID of the job that failed last.
    pub last_job: u64,
}

pub(super) fn time(unix_ms: u64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms)).filter(|_| unix_ms > 0)
}

pub(super) fn check_complete(reason: &str) -> Result<()> {
    let message = format!("cannot count all jobs: {reason}");
    if reason.is_empty() { Ok(()) } else { Err(Error::Refused { code: Code::TooLarge, message }) }
}

/// A queue is created by its first job or worker. Until then, it is empty.
pub(super) fn or_empty<T: Default>(result: Result<T>) -> Result<T> {
    result.or_else(|error| if error.code() == Some(Code::NotFound) { Ok(T::default()) } else { Err(error) })
}

impl Queue {
    /// Counts the live and unsuccessful jobs of all owners, in the order of their kinds' names. It is cheap however many
    /// jobs there are.
    ///
    /// # Errors
    /// [`Code::Busy`] while the cluster indexes its unsuccessful jobs after an upgrade.
    pub async fn counts(&self) -> Result<Vec<KindCount>> {
        let reply = or_empty(self.client.count_kinds(self.checked_name()?).await)?;
        if !reply.incomplete.is_empty() {
            return Err(Error::Refused { code: Code::Busy, message: reply.incomplete });
        }
        let count = |row: v1::LiveCount| KindCount {
            kind: row.kind,
            scheduled: row.scheduled,
            retrying: row.retrying,
            waiting: row.waiting,
            held: row.held,
            ready: row.ready,
            running: row.running,
            failed: row.failed,
            cancelled: row.cancelled,
            closed: row.closed,
            oldest: time(row.oldest_ms),
        };
        Ok(reply.counts.into_iter().map(count).collect())
    }

    /// To the cluster, an empty name would stand for all queues.
    pub(super) fn checked_name(&self) -> Result<&str> {
        Some(self.name())
            .filter(|name| !name.is_empty())
            .ok_or_else(|| Error::invalid("the name of the queue is empty"))
    }
}
