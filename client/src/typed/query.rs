//! Lists, retries, cancels and deletes the jobs of a queue.

use super::counts::{FailureGroup, check_complete, or_empty, time};
use super::{JobKind, JobStatus, Queue};
use crate::{Code, Error, Result};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use moso_proto::StateSet;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{self, ActRequest, JobView, Selector};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

impl Queue {
    /// Selects all jobs of the queue, of any owner. The methods of [`JobQuery`] narrow the selection and act on it.
    pub fn jobs(&self) -> JobQuery {
        JobQuery { queue: self.clone(), kind: None, state: None, failure: None }
    }
}

/// Some jobs of a queue. Each call finds them anew.
///
/// ```no_run
/// # async fn example(queue: moso_client::Queue) -> moso_client::Result<()> {
/// let failed = queue.jobs().kind("invoice").state(moso_client::JobState::Failed);
/// println!("retried {} of {} jobs", failed.retry().await?.jobs, queue.jobs().count().await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct JobQuery {
    pub(super) queue: Queue,
    kind: Option<String>,
    state: Option<StateSet>,
    failure: Option<String>,
}

/// A job in a [list](JobQuery::list). [`Queue::job`] returns a handle for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct JobInfo {
    /// The job's ID.
    pub id: u64,
    /// The name of its kind.
    pub kind: String,
    /// The user who has enqueued it.
    pub owner: String,
    /// Its state and last error.
    #[serde(flatten)]
    pub status: JobStatus,
    /// When it was enqueued.
    pub created: SystemTime,
    /// When it ended.
    pub ended: Option<SystemTime>,
}

/// What an action has done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Changed {
    /// The number of jobs that were changed.
    pub jobs: u64,
    /// The numbers of the selected jobs that were not changed, by reason.
    pub skipped: BTreeMap<String, u64>,
    /// A node failed during the action. It was completed, but may have changed more jobs than are counted.
    pub interrupted: bool,
}

impl JobQuery {
    /// Keeps only the jobs of the kind with this [name](JobKind::NAME).
    pub fn kind(self, name: impl Into<String>) -> Self {
        JobQuery { kind: Some(name.into()), ..self }
    }

    /// Keeps only the jobs of the kind `K`.
    pub fn of<K: JobKind>(self) -> Self {
        self.kind(K::NAME)
    }

    /// Keeps only the jobs in this [`JobState`](super::JobState), or in any state of a set.
    pub fn state(self, state: impl Into<StateSet>) -> Self {
        JobQuery { state: Some(state.into()), ..self }
    }

    /// Keeps only the jobs of one of the groups that [`failures`](Self::failures) returns.
    pub fn failure(self, failure: impl Into<String>) -> Self {
        JobQuery { failure: Some(failure.into()), ..self }
    }

    /// Counts the jobs. This reads the finished jobs and those of a [`failure`](Self::failure), but no others.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn count(&self) -> Result<u64> {
        let (counts, others) = or_empty(self.queue.client.count_stages(self.selection()?).await)?;
        let counted = counts.values().sum();
        let Some(others) = others else { return Ok(counted) };
        self.list_of(Ok(others)).try_fold(counted, |jobs, _| future::ok(jobs + 1)).await
    }

    /// Lists the jobs in no particular order, fetching pages as they are read. The stream ends after its first error.
    pub fn list(&self) -> BoxStream<'static, Result<JobInfo>> {
        self.list_of(self.selection())
    }

    fn list_of(&self, selection: Result<Selector>) -> BoxStream<'static, Result<JobInfo>> {
        let jobs = selection.map(|selection| self.queue.client.stream_jobs(selection));
        let exists = |job: &Result<_>| future::ready(!matches!(job, Err(Error::Refused { code: Code::NotFound, .. })));
        futures::stream::iter([jobs]).try_flatten().filter(exists).map(|job| info(job?)).boxed()
    }

    /// Groups the failed jobs by their error, and returns the 1,000 largest groups, the largest first.
    ///
    /// # Errors
    /// [`Code::TooLarge`] if there are too many jobs to count in one call.
    pub async fn failures(&self) -> Result<Vec<FailureGroup>> {
        let reply = or_empty(self.queue.client.group_failures(self.selection()?).await)?;
        if reply.groups.len() < 1_000 {
            check_complete(&reply.incomplete)?;
        }
        Ok(reply
            .groups
            .into_iter()
            .map(|it| FailureGroup { failure: it.failure, jobs: it.jobs, last_job: it.last_job_id })
            .collect())
    }

    /// Runs the failed, cancelled and closed jobs again, each once, and ends the delay of those that await a retry.
    ///
    /// # Errors
    /// See [`Client::act`](crate::Client::act).
    pub async fn retry(&self) -> Result<Changed> {
        self.act(Action::Retry(Default::default())).await
    }

    /// Cancels the jobs that have not ended.
    ///
    /// # Errors
    /// See [`Client::act`](crate::Client::act).
    pub async fn cancel(&self) -> Result<Changed> {
        self.act(Action::Kill(Default::default())).await
    }

    /// Deletes the jobs that have ended, with their payloads and outputs.
    ///
    /// # Errors
    /// See [`Client::act`](crate::Client::act).
    pub async fn delete(&self) -> Result<Changed> {
        self.act(Action::Delete(Default::default())).await
    }

    /// Like [`delete`](Self::delete), but also deletes jobs that cannot be written to the cluster's history. They may
    /// then be missing from it for good.
    ///
    /// # Errors
    /// See [`Client::act`](crate::Client::act).
    pub async fn force_delete(&self) -> Result<Changed> {
        self.act(Action::Delete(v1::Delete { force: true })).await
    }

    async fn act(&self, action: Action) -> Result<Changed> {
        let reply = self.queue.client.act(ActRequest::new(self.selection()?, action)).await?;
        let skipped = reply.refused.into_iter().map(|refusal| (refusal.reason, refusal.jobs)).collect();
        Ok(Changed { jobs: reply.changed, skipped, interrupted: reply.interrupted })
    }

    pub(super) fn selection(&self) -> Result<Selector> {
        if [&self.kind, &self.failure].into_iter().flatten().any(String::is_empty) {
            return Err(Error::invalid("an empty kind or failure cannot be selected"));
        } else if self.state == Some(StateSet::default()) {
            return Err(Error::invalid("an empty set of states cannot be selected"));
        }
        let states = self.state.into_iter().flat_map(StateSet::words).map(str::to_owned).collect();
        Ok(Selector {
            queue: self.queue.checked_name()?.into(),
            states,
            kind: self.kind.clone().unwrap_or_default(),
            failure: self.failure.clone().unwrap_or_default(),
            ..Selector::default()
        })
    }
}

fn info(job: JobView) -> Result<JobInfo> {
    let (id, kind, owner) = (job.job_id, job.body_type.clone(), job.owner.clone());
    let (created, ended) = (time(job.created_ms).unwrap_or(UNIX_EPOCH), time(job.ended_ms));
    Ok(JobInfo { id, kind, owner, created, ended, status: JobStatus::of(job)? })
}
