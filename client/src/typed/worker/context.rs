//! What a handler knows about its job and its worker.

use super::error::JobError;
use crate::client::Client;
use crate::typed::queue::Queue;
use crate::typed::trace::TraceContext;
use crate::worker::held::Held;
use crate::worker::job::{Job, LiveOutput};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The second argument of a handler. `S` is the worker's [shared state](crate::TypedWorker::state).
///
/// Cloning is cheap. Unit tests get a context from [`Context::test`] or a [`TestJob`](crate::TestJob).
pub struct Context<S = ()> {
    pub(super) job: Arc<Job>,
    pub(super) shared: Arc<Shared<S>>,
}

/// The part of a context that is the same for all jobs.
pub(super) struct Shared<S> {
    pub client: Client,
    pub state: Arc<S>,
    /// Keeps the lease of a test job, which would count as cancelled without it.
    pub _test_lease: Option<Arc<Mutex<Held>>>,
}

impl<S> Context<S> {
    /// The worker's [shared state](crate::TypedWorker::state).
    pub fn state(&self) -> &S {
        &self.shared.state
    }

    /// The job's id. It is the same in every attempt, so it can serve as an idempotency key.
    pub fn job_id(&self) -> u64 {
        self.job.id
    }

    /// The name of the job's kind. It is empty in a test context.
    pub fn kind(&self) -> &str {
        &self.job.body_type
    }

    /// The id of the task that the job belongs to.
    pub fn task_id(&self) -> u64 {
        self.job.task
    }

    /// The number of this attempt, starting at 1. It rises with every lease, including those that do not count against
    /// the job's limit, so it can serve as a fencing token.
    pub fn attempt(&self) -> u32 {
        self.job.attempt
    }

    /// Whether the job has no attempts left after this one.
    pub fn is_last_attempt(&self) -> bool {
        !self.job.spare_attempt
    }

    /// How long this attempt may run in total, if the job has a timeout.
    pub fn timeout(&self) -> Option<Duration> {
        self.job.wall_time
    }

    /// The name of the queue that the job came from.
    pub fn queue_name(&self) -> &str {
        &self.job.queue
    }

    /// The queue that the job came from, for enqueuing follow-up jobs.
    pub fn queue(&self) -> Queue {
        self.client().queue(self.queue_name())
    }

    /// The worker's client.
    pub fn client(&self) -> &Client {
        &self.shared.client
    }

    /// The trace context with which the job was enqueued.
    pub fn trace_context(&self) -> Option<TraceContext> {
        TraceContext::of_job(&self.job)
    }

    /// Reports the job's progress with the next heartbeat, as [`Job::set_progress`] does.
    pub fn set_progress(&self, done: u64, total: u64, message: &str) {
        self.job.set_progress(done, total, message);
    }

    /// A handle for output that users can watch with `moso logs -f`: see [`Job::live_output`].
    pub fn live_output(&self) -> LiveOutput {
        self.job.live_output()
    }

    /// Whether the handler should stop, because the job timed out, was killed or lost its lease, or because the worker's
    /// shutdown timeout has passed. This is cheap enough to call in a loop.
    pub fn is_cancelled(&self) -> bool {
        self.job.must_stop()
    }

    /// Lets a handler stop with `?`.
    ///
    /// # Errors
    /// If the job [is cancelled](Self::is_cancelled).
    pub fn check_cancelled(&self) -> Result<(), JobError> {
        if self.is_cancelled() { Err(cancelled()) } else { Ok(()) }
    }

    /// Waits until the job [is cancelled](Self::is_cancelled).
    pub async fn cancelled(&self) {
        self.job.stopped().await;
    }

    /// Whether the cluster has confirmed the lease recently enough that no other worker can have the job. This is false
    /// during an [outage](crate::TypedWorker::outage_grace).
    pub fn is_confirmed(&self) -> bool {
        self.job.is_confirmed()
    }

    /// Waits until the lease [is confirmed](Self::is_confirmed). Call this before a step that must not overlap with
    /// another attempt.
    ///
    /// # Errors
    /// If the job is cancelled first, other than by a soft kill.
    pub async fn confirmed(&self) -> Result<(), JobError> {
        tokio::select! {
            biased;
            _ = self.job.stopped_at_once() => Err(cancelled()),
            () = self.job.confirmed() => Ok(()),
        }
    }
}

pub(super) fn cancelled() -> JobError {
    JobError::new("the job was cancelled")
}

impl<S> Clone for Context<S> {
    fn clone(&self) -> Self {
        Context { job: self.job.clone(), shared: self.shared.clone() }
    }
}

impl<S> fmt::Debug for Context<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("job_id", &self.job.id)
            .field("attempt", &self.job.attempt)
            .finish_non_exhaustive()
    }
}
