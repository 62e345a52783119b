//! A stand-in for a leased job, for unit tests of handlers.

use super::context::{Context, Shared};
use crate::TestQueue;
use crate::client::Client;
use crate::worker::held::{Held, Taken};
use crate::worker::job::Job;
use moso_proto::v1::Lease;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Provides a [`Context`] with which a test can call a handler without a cluster.
///
/// By default it is the first of several attempts of job 1 in the queue `test`, and its lease is confirmed.
///
/// ```
/// use moso_client::{Context, JobError, TestJob};
///
/// fn scale(number: u64, ctx: Context<u64>) -> Result<u64, JobError> {
///     ctx.check_cancelled()?;
///     Ok(number * ctx.state())
/// }
///
/// let job = TestJob::with_state(2);
/// assert_eq!(scale(21, job.context()), Ok(42));
/// job.cancel();
/// assert!(scale(21, job.context()).is_err());
/// ```
pub struct TestJob<S = ()> {
    pub(super) job: Job,
    state: Arc<S>,
    client: Client,
    queue: TestQueue,
    held: Arc<Mutex<Held>>,
}

impl Context {
    /// Returns a context for a unit test. Use a [`TestJob`] to provide state or to simulate a cancellation.
    pub fn test() -> Self {
        TestJob::new().context()
    }
}

impl TestJob {
    /// Creates a job for a handler without shared state.
    pub fn new() -> Self {
        Self::with_state(())
    }
}

impl Default for TestJob {
    fn default() -> Self {
        Self::new()
    }
}

impl<S> TestJob<S> {
    /// Creates a job for a handler with [shared state](Context::state).
    pub fn with_state(state: S) -> Self {
        let lease = Lease {
            job_id: 1,
            task_id: 1,
            attempt: 1,
            spare_attempt: true,
            ttl_ms: u32::MAX,
            queue: "test".into(),
            ..Lease::default()
        };
        let mut held = Held::default();
        let Taken::New(job) = held.insert(lease, Instant::now(), 1) else { unreachable!("no other lease is held") };
        let queue = TestQueue::new("test");
        TestJob {
            job,
            state: Arc::new(state),
            client: queue.queue().client().clone(),
            queue,
            held: Arc::new(Mutex::new(held)),
        }
    }

    /// Sets [`Context::job_id`].
    pub fn id(mut self, id: u64) -> Self {
        self.job.id = id;
        self
    }

    /// Sets [`Context::attempt`].
    pub fn attempt(mut self, attempt: u32) -> Self {
        self.job.attempt = attempt;
        self
    }

    /// Makes [`Context::is_last_attempt`] return true.
    pub fn last_attempt(mut self) -> Self {
        self.job.spare_attempt = false;
        self
    }

    /// Sets [`Context::timeout`]. Call [`cancel`](Self::cancel) to simulate that it has passed.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.job.wall_time = Some(timeout);
        self
    }

    /// Sets [`Context::client`], for a handler that enqueues jobs in a test cluster.
    pub fn client(mut self, client: &Client) -> Self {
        self.client = client.clone();
        self
    }

    /// Returns the context to pass to the handler.
    pub fn context(&self) -> Context<S> {
        let shared =
            Shared { client: self.client.clone(), state: self.state.clone(), _test_lease: Some(self.held.clone()) };
        Context { job: Arc::new(self.job.clone()), shared: Arc::new(shared) }
    }

    /// Has the jobs that the handler has enqueued, unless the job was given a [client](Self::client).
    pub fn queue(&self) -> &TestQueue {
        &self.queue
    }

    /// The shared state, for checking what the handler has done.
    pub fn state(&self) -> &S {
        &self.state
    }

    /// Signals a [cancellation](Context::is_cancelled) to all contexts of this job.
    pub fn cancel(&self) {
        self.held().stop_all();
    }

    /// The arguments of the last call of [`Context::set_progress`].
    pub fn progress(&self) -> Option<(u64, u64, String)> {
        let progress = self.held().measures().progress.pop()?.progress?;
        Some((progress.done, progress.total, progress.message))
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
