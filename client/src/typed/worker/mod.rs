//! A worker with one typed handler for each kind of job.

mod context;
mod error;
mod handler;
mod middleware;
mod signals;
mod test_job;
#[cfg(test)]
mod tests;
mod threads;

pub use context::Context;
pub use error::JobError;
pub use middleware::Next;
pub use test_job::TestJob;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::typed::kind::{JobKind, check_name};
use crate::typed::queue::Queue;
use crate::worker::job::Job;
use crate::worker::outcome::JobOutcome;
use crate::worker::{Worker, WorkerHandle, WorkerReport};
use context::Shared;
use futures::future::BoxFuture;
use handler::Handler;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tracing::Instrument as _;

/// Leaves time to return the jobs before Kubernetes kills the process, 30 s after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

impl Queue {
    /// Starts building a worker for this queue.
    pub fn worker(&self) -> TypedWorker {
        let worker = Worker::new(&self.client)
            .queue(&*self.name)
            .slots(std::thread::available_parallelism().map_or(1, usize::from))
            .prefetch_cautiously()
            .shutdown_timeout(SHUTDOWN_TIMEOUT);
        let setup = Setup {
            client: self.client.clone(),
            worker,
            handlers: BTreeMap::new(),
            options: handler::Options::default(),
            shutdown_triggers: Vec::new(),
            handles_signals: false,
            error: None,
        };
        setup.with_state(())
    }
}

/// Runs a handler for each job of the kinds that it knows. Created by [`Queue::worker`].
///
/// ```no_run
/// use moso_client::{Client, JobKind};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Measure {
///     path: String,
/// }
///
/// impl JobKind for Measure {
///     const NAME: &str = "measure";
///     type Output = u64;
/// }
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let files = Client::from_env().await?.queue("files");
/// files
///     .worker()
///     .slots(8)
///     .handle(|job: Measure, _ctx| async move { Ok(tokio::fs::metadata(&job.path).await?.len()) })
///     .shutdown_on_signal()
///     .run()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a worker does nothing until `run` is awaited"]
pub struct TypedWorker<S = ()> {
    setup: Setup,
    shared: Arc<Shared<S>>,
}

/// Everything that does not depend on the type of the state.
struct Setup {
    client: Client,
    worker: Worker,
    handlers: BTreeMap<String, Handler>,
    options: handler::Options,
    shutdown_triggers: Vec<BoxFuture<'static, ()>>,
    handles_signals: bool,
    /// The first mistake in building the worker, which `run` returns.
    error: Option<Error>,
}

impl<S: Send + Sync + 'static> TypedWorker<S> {
    /// Shares a value, such as a connection pool, with the handlers that are added after this call. They get it from
    /// [`Context::state`].
    pub fn state<T: Send + Sync + 'static>(self, state: T) -> TypedWorker<T> {
        self.setup.with_state(state)
    }

    /// Adds the handler for jobs of kind `K`. Each job runs in its own tokio task, and a panic fails only that attempt.
    /// When a job is [cancelled](Context::is_cancelled), its future is dropped after a
    /// [grace period](Self::cancel_grace).
    pub fn handle<K, F, Fut>(self, handler: F) -> Self
    where
        K: JobKind,
        F: Fn(K, Context<S>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = std::result::Result<K::Output, JobError>> + Send + 'static,
    {
        self.handle_as(K::NAME, handler)
    }

    /// Like [`handle`](Self::handle), but `kind` replaces [`JobKind::NAME`]. Use it for a name that is known only at run
    /// time, or to keep serving the former name of a kind.
    pub fn handle_as<K, F, Fut>(self, kind: &str, handler: F) -> Self
    where
        K: JobKind,
        F: Fn(K, Context<S>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = std::result::Result<K::Output, JobError>> + Send + 'static,
    {
        let handler = handler::from_async(handler, self.shared.clone());
        self.register(kind, handler)
    }

    /// Adds a handler that computes or blocks, and therefore runs on a thread of its own.
    ///
    /// A thread cannot be interrupted, so the handler should call [`Context::check_cancelled`] regularly. It keeps its
    /// slot and its lease until it returns. If it [ignores a cancellation](Self::stop_timeout), the worker ends.
    pub fn handle_blocking<K, F>(self, handler: F) -> Self
    where
        K: JobKind,
        F: Fn(K, Context<S>) -> std::result::Result<K::Output, JobError> + Send + Sync + 'static,
    {
        let handler = handler::from_blocking(handler, self.shared.clone());
        self.register(K::NAME, handler)
    }

    /// Runs this function around every handler, including those that were added earlier. The middleware that is added
    /// first is the outermost. Its result is that of the attempt, so it can replace an error, or skip the handler.
    ///
    /// ```no_run
    /// # fn example(queue: moso_client::Queue) {
    /// let worker = queue.worker().middleware(|ctx, next| async move {
    ///     let started = std::time::Instant::now();
    ///     let result = next.run().await;
    ///     println!("{} took {:?}", ctx.kind(), started.elapsed());
    ///     result
    /// });
    /// # }
    /// ```
    pub fn middleware<F, Fut>(mut self, middleware: F) -> Self
    where
        F: Fn(Context<S>, Next) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = std::result::Result<(), JobError>> + Send + 'static,
    {
        let shared = self.shared.clone();
        self.setup
            .options
            .middleware
            .push(Arc::new(move |job, next| Box::pin(middleware(Context { job, shared: shared.clone() }, next))));
        self
    }

    /// Selects the default: a job whose payload cannot be decoded is retried while it has attempts left, because in a
    /// rolling deployment a newer worker may understand it.
    pub fn retry_undecodable(self) -> Self {
        self
    }

    fn register(mut self, kind: &str, handler: Handler) -> Self {
        let earlier = self.setup.handlers.insert(kind.to_owned(), handler);
        let duplicate = earlier.map(|_| Error::invalid(format!("the worker has two handlers for the kind `{kind}`")));
        self.setup.error = self.setup.error.or(check_name(kind).err()).or(duplicate);
        self
    }

    /// Also takes jobs from another queue. Earlier queues are preferred.
    pub fn queue(self, name: impl Into<String>) -> Self {
        self.configure(|worker| worker.queue(name))
    }

    /// Sets how many jobs run at once, at least 1. The default is the number of CPU cores.
    pub fn slots(self, slots: usize) -> Self {
        self.configure(|worker| worker.slots(slots))
    }

    /// Sets the worker's [name](Worker::name). The default is `HOST:PID`.
    pub fn name(self, name: impl Into<String>) -> Self {
        self.configure(|worker| worker.name(name))
    }

    /// Offers a tag, so that the worker also gets the jobs that require it.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.setup.worker.request_mut().tags.push(tag.into());
        self
    }

    /// Sets how many short jobs are [leased ahead](Worker::prefetch); 0 turns this off. By default, the worker
    /// [prefetches cautiously](Worker::prefetch_cautiously).
    pub fn prefetch(self, jobs: usize) -> Self {
        self.configure(|worker| worker.prefetch(jobs))
    }

    /// Sets how long handlers keep running while the cluster does not confirm their leases. The default is one hour.
    /// If only this worker is cut off, its jobs may also run elsewhere during that time: see [`Context::confirmed`].
    pub fn outage_grace(self, time: Duration) -> Self {
        self.configure(|worker| worker.outage_grace(time))
    }

    /// Sets how long an async handler may clean up after a cancellation before it is dropped. The default is 1 s.
    pub fn cancel_grace(self, time: Duration) -> Self {
        self.configure(|worker| worker.cancel_grace(time))
    }

    /// Sets how long a blocking handler may run on after a cancellation, before the worker drains and
    /// [ends with an error](Worker::stop_timeout). The default is 30 s.
    pub fn stop_timeout(self, time: Duration) -> Self {
        self.configure(|worker| worker.stop_timeout(time))
    }

    /// Sets how long a shutdown waits for running jobs. After that they are cancelled, and return to their queues
    /// without using an attempt. The default is 25 s.
    pub fn shutdown_timeout(self, time: Duration) -> Self {
        self.configure(|worker| worker.shutdown_timeout(time))
    }

    /// Starts a shutdown when this future completes.
    pub fn shutdown_on(mut self, trigger: impl Future + Send + 'static) -> Self {
        let handle = self.shutdown_handle();
        self.setup.shutdown_triggers.push(Box::pin(async move {
            trigger.await;
            handle.drain();
        }));
        self
    }

    /// Starts a shutdown on Ctrl-C or SIGTERM. A second signal cancels the running jobs, and a third exits the process.
    /// As always with tokio, the signals do not regain their default effect after the worker has stopped.
    pub fn shutdown_on_signal(mut self) -> Self {
        self.setup.handles_signals = true;
        self
    }

    /// Returns a handle whose [`drain`](WorkerHandle::drain) starts a shutdown, and whose
    /// [`abort`](WorkerHandle::abort) does so without waiting for the [timeout](Self::shutdown_timeout).
    pub fn shutdown_handle(&self) -> WorkerHandle {
        self.setup.worker.handle()
    }

    /// Sets other options of the underlying [`Worker`], such as its [idle timeout](Worker::idle_timeout).
    pub fn configure(mut self, change: impl FnOnce(Worker) -> Worker) -> Self {
        self.setup.worker = change(self.setup.worker);
        self
    }

    /// Runs jobs until the worker is shut down. Dropping the future cancels the handlers without reporting their jobs,
    /// which run again when their leases have expired.
    ///
    /// # Errors
    /// [`Error::Refused`] if the worker has no handler or two for one kind.
    /// Otherwise the same as [`Worker::run`].
    pub async fn run(self) -> Result<WorkerReport> {
        self.setup.run().await
    }
}

impl Setup {
    fn with_state<S>(self, state: S) -> TypedWorker<S> {
        let shared = Shared { client: self.client.clone(), state: Arc::new(state), _test_lease: None };
        TypedWorker { shared: Arc::new(shared), setup: self }
    }

    async fn run(self) -> Result<WorkerReport> {
        let Setup { client, mut worker, handlers, options, shutdown_triggers, handles_signals, error } = self;
        if let Some(error) = error {
            return Err(error);
        } else if handlers.is_empty() {
            return Err(Error::invalid("the worker has no handler: add one with `handle` or `handle_blocking`"));
        }
        let mut triggers: JoinSet<()> = shutdown_triggers.into_iter().collect();
        if handles_signals {
            let listening = signals::listen(worker.handle());
            triggers.spawn(listening.map_err(|error| Error::invalid(format!("cannot listen for signals: {error}")))?);
        }
        let (handle, request) = (worker.handle(), worker.request_mut());
        request.body_types = handlers.keys().cloned().collect();
        tokio::select! {
            prepared = prepare(&client, &request.queues) => prepared?,
            () = handle.stopping() => return Ok(WorkerReport::default()),
        }
        worker.cancels_itself = true;
        let options = Arc::new(handler::Options { cancel_grace: worker.cancel_grace, ..options });
        let dispatch = move |job: Job| match handlers.get(job.body_type.as_str()) {
            Some(handler) => handler(job, options.clone()),
            // Jobs that versions up to 0.2 have stored lack the kind by which the cluster filters.
            None => Box::pin(async { JobOutcome::released() }),
        };
        // `main` does not run on one of the runtime's threads, so starting jobs from there would cost two more wake-ups.
        let mut task = JoinSet::new();
        task.spawn(worker.run(dispatch).in_current_span());
        task.join_all().await.remove(0)
    }
}

async fn prepare(client: &Client, queues: &[String]) -> Result<()> {
    let queues: Vec<_> = queues.iter().map(|name| client.queue(name)).collect();
    futures::future::try_join_all(queues.iter().map(crate::Queue::ensure)).await?;
    Ok(())
}
