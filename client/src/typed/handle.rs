//! Follows and controls a job that has been enqueued.

use super::kind::JobKind;
use super::queue::Queue;
use super::request::start_ms;
use super::status::{JobStatus, OutputError, returned_value};
use crate::JobOptions;
use crate::client::Client;
use crate::error::{Error, Result};
use moso_proto::Code;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{ActRefusal, ActReply, ActRequest, Delete, Kill, Reschedule, Retry, Selector, SubmitReply};
use std::fmt;
use std::marker::PhantomData;
use std::time::{SystemTime, UNIX_EPOCH};

/// A job in the cluster. Dropping the handle does not affect the job.
pub struct JobHandle<K> {
    client: Client,
    id: u64,
    task_id: u64,
    is_duplicate: bool,
    kind: PhantomData<fn() -> K>,
}

impl Queue {
    /// Returns a handle for the job with this [ID](JobHandle::id), for example in another process. It also finds a job
    /// that was moved to another queue.
    ///
    /// # Errors
    /// [`Code::NotFound`] if the cluster does not have the job, and [`Code::Invalid`] if the job is of another kind.
    pub async fn job<K: JobKind>(&self, id: u64) -> Result<JobHandle<K>> {
        self.job_as(K::NAME, id).await
    }

    /// Like [`job`](Self::job), for a kind whose name is known only at run time. It replaces [`JobKind::NAME`].
    ///
    /// # Errors
    /// The same as for [`job`](Self::job).
    pub async fn job_as<K: JobKind>(&self, kind: &str, id: u64) -> Result<JobHandle<K>> {
        let job = self.client.job(id).await?;
        if job.body_type != kind {
            return Err(Error::invalid(format!("job {id} is of kind {:?}, not {kind:?}", job.body_type)));
        }
        Ok(self.job_from_ids(id, job.task_id))
    }

    /// Rebuilds a handle from its [`id`](JobHandle::id) and [`task_id`](JobHandle::task_id). Unlike [`job`](Self::job),
    /// this does not contact the cluster, and so does not check the job's kind.
    pub fn job_from_ids<K: JobKind>(&self, id: u64, task_id: u64) -> JobHandle<K> {
        JobHandle { client: self.client.clone(), id, task_id, is_duplicate: false, kind: PhantomData }
    }

    /// Returns the caller's job that has this [unique key](super::Enqueue::unique_key). A job loses its key when it ends.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn find<K: JobKind>(&self, key: impl ToString) -> Result<Option<JobHandle<K>>> {
        self.find_as(K::NAME, key).await
    }

    /// Like [`find`](Self::find), for a kind whose name is known only at run time.
    ///
    /// # Errors
    /// The same as for [`find`](Self::find).
    pub async fn find_as<K: JobKind>(&self, kind: &str, key: impl ToString) -> Result<Option<JobHandle<K>>> {
        let task = self.spec(kind, &JobOptions::new())?;
        let (queue, owner, kind, unique_key) = (task.queue, task.owner, task.body_type, key.to_string());
        // Without a key, the selector would match any job.
        if unique_key.is_empty() {
            return Ok(None);
        }
        let found = self.client.find_task(Selector { queue, owner, kind, unique_key, ..Selector::default() }).await?;
        Ok(found.map(|task| JobHandle {
            client: self.client.clone(),
            id: task.first_job_id,
            task_id: task.task_id,
            is_duplicate: false,
            kind: PhantomData,
        }))
    }
}

impl<K: JobKind> JobHandle<K> {
    pub(super) fn submitted(client: Client, reply: &SubmitReply, index: u64) -> Self {
        let (id, task_id) = (reply.first_job_id + index, reply.task_id);
        JobHandle { client, id, task_id, is_duplicate: reply.duplicate, kind: PhantomData }
    }

    /// The job's ID, which `moso job` and [`Queue::job`] accept.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The ID of the task that contains the job.
    pub fn task_id(&self) -> u64 {
        self.task_id
    }

    /// Whether the job already existed with the same [unique key](super::Enqueue::unique_key).
    pub fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }

    /// Waits until the job has ended, and returns what its handler returned. Only the job's owner and operators may
    /// call this.
    ///
    /// The wait continues through retries of the job and outages of the cluster. To limit it, use
    /// [`tokio::time::timeout`]; dropping the future does not affect the job. Concurrent calls on one client share a
    /// single stream to each node.
    ///
    /// # Errors
    /// See [`OutputError`].
    pub async fn output(&self) -> std::result::Result<K::Output, OutputError> {
        self.client.check_has_cluster()?;
        let value = returned_value(self.client.wait_for_end(self.id).await?)?;
        let bytes = self.client.read_data(value).await?;
        let json: &[u8] = if bytes.is_empty() { b"null" } else { &bytes };
        serde_json::from_slice(json).map_err(|error| OutputError::Decode { id: self.id, error })
    }

    /// Returns the job's current state, progress and latest error.
    ///
    /// # Errors
    /// [`Code::NotFound`] if the cluster no longer keeps the job.
    pub async fn status(&self) -> Result<JobStatus> {
        JobStatus::of(self.client.job(self.id).await?)
    }

    /// Cancels the job, like `moso kill`. If it is running, its worker stops the handler. A job that has already ended
    /// is left unchanged.
    ///
    /// # Errors
    /// [`Error::Refused`] if the caller may not cancel the job.
    pub async fn cancel(&self) -> Result<()> {
        let reply = self.act(Action::Kill(Kill::default())).await?;
        if reply.changed > 0 || self.status().await?.state.has_ended() {
            return Ok(());
        }
        self.check_refusals("cancel", &reply.refused)
    }

    /// Runs a failed or cancelled job again under the same ID, like `moso retry`. A job that is waiting for its next
    /// attempt becomes ready at once. Returns `false` if there was nothing to retry.
    ///
    /// # Errors
    /// [`Error::Refused`] with the reason if the job cannot run again.
    pub async fn retry(&self) -> Result<bool> {
        let reply = self.act(Action::Retry(Retry::default())).await?;
        if reply.changed > 0 {
            return Ok(true);
        }
        self.check_refusals("retry", &reply.refused).map(|()| false)
    }

    /// Sets the earliest start of a job that is waiting, or that of its next attempt. A time in the past makes it ready. A
    /// held job stays held.
    ///
    /// # Errors
    /// [`Code::WrongState`] if a worker has the job, or if it has ended.
    pub async fn reschedule(&self, time: impl Into<SystemTime>) -> Result<()> {
        let start_ms = start_ms(time.into().duration_since(UNIX_EPOCH).unwrap_or_default())?;
        let reply = self.act(Action::Reschedule(Reschedule { start_ms })).await?;
        self.check_refusals("reschedule", &reply.refused)
    }

    /// Reads the job's payload. Returns `None` if the cluster no longer keeps it, as after the job has succeeded.
    ///
    /// # Errors
    /// [`Code::Forbidden`] if the caller may not read it, and [`Code::Invalid`] if it is not a `K`.
    pub async fn payload(&self) -> Result<Option<K>> {
        let body = self.client.job_with_body(self.id).await?.body;
        let decoded = (!body.is_empty()).then(|| serde_json::from_slice(&body)).transpose();
        decoded.map_err(|error| Error::invalid(format!("cannot decode the payload of job {}: {error}", self.id)))
    }

    /// Deletes a job that has ended, with its payload and output.
    ///
    /// # Errors
    /// [`Code::WrongState`] with the reason if the job cannot be deleted.
    pub async fn delete(&self) -> Result<()> {
        self.send_deletion(false).await
    }

    /// Like [`delete`](Self::delete), even if the job cannot be written to the cluster's history. It may then be missing
    /// from it for good.
    ///
    /// # Errors
    /// The same as for `delete`.
    pub async fn force_delete(&self) -> Result<()> {
        self.send_deletion(true).await
    }

    async fn send_deletion(&self, force: bool) -> Result<()> {
        self.check_refusals("delete", &self.act(Action::Delete(Delete { force })).await?.refused)
    }

    async fn act(&self, action: Action) -> Result<ActReply> {
        self.client.act(ActRequest::new(Selector::of_jobs([self.id]), action)).await
    }

    fn check_refusals(&self, action: &str, refusals: &[ActRefusal]) -> Result<()> {
        let Some(ActRefusal { reason, .. }) = refusals.first() else { return Ok(()) };
        Err(Error::Refused { code: Code::WrongState, message: format!("cannot {action} job {}: {reason}", self.id) })
    }
}

impl<K> Clone for JobHandle<K> {
    fn clone(&self) -> Self {
        JobHandle { client: self.client.clone(), ..*self }
    }
}

impl<K: JobKind> fmt::Debug for JobHandle<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobHandle").field("kind", &K::NAME).field("id", &self.id).finish_non_exhaustive()
    }
}
