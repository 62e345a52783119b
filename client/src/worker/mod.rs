//! Workers lease jobs, run an async closure for each, and report the results.

pub(crate) mod cancel;
mod confirmation;
mod control;
pub(crate) mod defaults;
mod doubt;
pub(crate) mod handlers;
pub(crate) mod held;
pub(crate) mod job;
pub(crate) mod lifetime;
pub(crate) mod machine;
pub(crate) mod outcome;
mod output;
mod prefetch;
mod restraint;
mod run;
pub(crate) mod signal;
mod start;
mod stay;
mod suspects;
#[cfg(test)]
mod test_log;
mod thread;
mod withheld;

pub use control::WorkerHandle;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::net::wire::NodeRef;
use crate::session::SessionOptions;
use control::Control;
use job::Job;
use lifetime::{Leaving, Lifetime};
use moso_proto::counts::Counts;
use moso_proto::v1::{Allocation, LeaseRequest, Resources, ResultAck};
use outcome::JobOutcome;
use run::Run;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::Instrument as _;

/// Number of jobs that a worker has run, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerReport {
    /// Reported as finished.
    pub finished: u64,
    /// Reported as failed.
    pub failed: u64,
    /// Reported as cancelled.
    pub cancelled: u64,
    /// Returned to their queues.
    pub released: u64,
    /// Jobs whose result was not reported, because the lease was lost.
    pub lost: u64,
    /// Reported, but refused by the cluster because the job had ended or was leased to another worker.
    pub refused: u64,
}

/// Leases jobs and runs an async closure for each.
///
/// The worker sends heartbeats for all its jobs. It tells a job ([`Job::stopped`]) when it is killed, when its lease is
/// lost, and when the lease may soon expire. It keeps each result until a majority has recorded it, and moves to
/// another node when one fails or does not confirm its heartbeats. A busy worker also moves to the node from which its
/// jobs come, if it can reach that.
/// Results, heartbeats and requests for jobs share a frame where possible.
///
/// A closure that has not returned a [second](Self::cancel_grace) after it was told to stop is dropped.
///
/// Closures run on the caller's runtime. Heartbeats do not: the workers of a process share one thread, which also
/// takes over the connections of their clients. A closure that blocks therefore delays other jobs, but loses no lease.
///
/// ```no_run
/// use moso_client::{Client, Job, JobOutcome, Worker};
///
/// # async fn example() -> moso_client::Result<()> {
/// let client = Client::connect(["127.0.0.1:7001"]).await?;
/// let worker = Worker::new(&client).queue("CERN").queue("BNL").slots(64).name("wn17");
/// let handle = worker.handle();
/// tokio::spawn(async move {
///     let _ = tokio::signal::ctrl_c().await;
///     handle.drain();
/// });
/// let report = worker
///     .run(|job: Job| async move {
///         println!("job {} attempt {}: {} bytes", job.id, job.attempt, job.body.len());
///         JobOutcome::finished()
///     })
///     .await?;
/// println!("{} jobs finished", report.finished);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Worker {
    client: Client,
    session: SessionOptions,
    request: LeaseRequest,
    slots: Option<usize>,
    machine: Resources,
    counts: Counts,
    combinable: Counts,
    lifetime: Lifetime,
    outage_grace: Duration,
    enforces_timeouts: bool,
    pub(crate) cancel_grace: Duration,
    /// The handler applies `cancel_grace` itself.
    pub(crate) cancels_itself: bool,
    stop_timeout: Duration,
    shutdown_timeout: Option<Duration>,
    allocation: Option<Allocation>,
    on_leave: Arc<dyn Fn(Leaving) + Send + Sync>,
    on_ack: Arc<dyn Fn(&ResultAck) + Send + Sync>,
    free_disk: Option<Arc<dyn Fn() -> Option<u32> + Send + Sync>>,
    batch: usize,
    prefetch: prefetch::Rule,
    control: Arc<watch::Sender<Control>>,
}

impl Worker {
    /// Creates a worker with one slot. It needs at least one [`queue`](Self::queue).
    pub fn new(client: &Client) -> Self {
        Worker {
            client: client.clone(),
            session: SessionOptions { worker: machine::process_name(), node: None },
            request: LeaseRequest::default(),
            slots: None,
            machine: Resources::default(),
            counts: Counts::new(),
            combinable: Counts::new(),
            lifetime: Lifetime::default(),
            outage_grace: defaults::OUTAGE_GRACE,
            enforces_timeouts: true,
            cancel_grace: defaults::CANCEL_GRACE,
            cancels_itself: false,
            stop_timeout: defaults::STOP_TIMEOUT,
            shutdown_timeout: None,
            allocation: None,
            on_leave: Arc::new(|_| {}),
            on_ack: Arc::new(|_| {}),
            free_disk: None,
            batch: 100,
            prefetch: prefetch::Rule::up_to(0),
            control: Arc::new(watch::Sender::new(Control::Run)),
        }
    }

    /// Adds a queue to lease jobs from, in order of preference.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.request.queues.push(queue.into());
        self
    }

    /// Adds a type of body that the closure can run. A worker that names none takes every type except moso's own:
    /// [commands, Python calls](moso_proto::body_type::PROCESSES) and [PanDA's jobs](moso_proto::pilot::BODY_TYPE).
    pub fn body_type(mut self, name: impl Into<String>) -> Self {
        self.request.body_types.push(name.into());
        self
    }

    /// Number of jobs to run at once. Default: as many as the [`machine`](Self::machine) has cores, or else 1. At least
    /// 1.
    pub fn slots(mut self, slots: usize) -> Self {
        self.slots = Some(slots.max(1));
        self
    }

    /// What all jobs together may use, such as [`this_machine`](crate::this_machine). The worker leases only jobs for
    /// which enough is left while others run. 0: not limited.
    pub fn machine(mut self, machine: Resources) -> Self {
        self.machine = machine;
        self
    }

    /// Offers so many of something that jobs ask for by name, such as [GPUs](moso_proto::counts::GPU). Each job finds its
    /// part in [`Job::counts`].
    pub fn count(mut self, name: impl Into<String>, count: u32) -> Self {
        self.counts.insert(name.into(), count);
        self
    }

    /// Only so many of a [`count`](Self::count) can serve one job together. The rest is for jobs that need one.
    #[doc(hidden)]
    pub fn combinable(mut self, name: impl Into<String>, count: u32) -> Self {
        self.combinable.insert(name.into(), count);
        self
    }

    /// Takes only jobs that are expected to end by this time, or whose run time is unknown. Then it
    /// [aborts](WorkerHandle::abort).
    pub fn ends_at(mut self, time: Instant) -> Self {
        self.lifetime.ends_at = Some(time);
        self
    }

    /// Ends once it has had no job for this long. Default: never.
    pub fn idle_timeout(mut self, time: Duration) -> Self {
        self.lifetime.idle_timeout = Some(time);
        self
    }

    /// Stops its jobs and fails once it has reached no node, or could report no result, for this long. Default: never.
    pub fn cut_off_timeout(mut self, time: Duration) -> Self {
        (self.lifetime.cut_off_timeout, self.lifetime.waits_for_grace) = (Some(time), false);
        self
    }

    /// Like [`cut_off_timeout`](Self::cut_off_timeout), but waits while jobs or results are within their
    /// [grace period](Self::outage_grace).
    pub fn patient_cut_off_timeout(mut self, time: Duration) -> Self {
        (self.lifetime.cut_off_timeout, self.lifetime.waits_for_grace) = (Some(time), true);
        self
    }

    /// Lets jobs run on for this long when the cluster does not confirm their leases, before they get
    /// [`Stop::Fenced`](crate::Stop::Fenced). Default: one hour. A lease allows up to a week, but nothing if the job
    /// is under a named limit.
    ///
    /// If the whole cluster was down, the jobs keep their leases. If only this worker was cut off, they may run elsewhere
    /// meanwhile, so a closure should await [`Job::confirmed`] before it does what must not happen twice.
    pub fn outage_grace(mut self, time: Duration) -> Self {
        self.outage_grace = time;
        self
    }

    /// Selects the default: a job that exceeds its [wall time](Job::wall_time) [times out](Job::is_timed_out).
    pub fn enforce_timeouts(mut self) -> Self {
        self.enforces_timeouts = true;
        self
    }

    /// Leaves the [wall time](Job::wall_time) to a closure that counts it differently, for example without staging.
    pub fn leave_timeouts_to_handler(mut self) -> Self {
        self.enforces_timeouts = false;
        self
    }

    /// Drops a job's future if it is still running this long after it was told to [stop at once](Job::stopped_at_once),
    /// as if it had returned [`JobOutcome::cancelled`]. Default: 1 s.
    ///
    /// Pass [`Duration::MAX`] if dropping the future would not stop the work, for example because a thread does it.
    pub fn cancel_grace(mut self, time: Duration) -> Self {
        self.cancel_grace = time;
        self
    }

    /// How long a handler that cannot be [dropped](Self::cancel_grace) may run on after it was told to stop at once.
    /// Default: 30 s.
    ///
    /// After that, the worker takes no more jobs but keeps the lease, so that no other attempt starts. If the handler is
    /// still running when the other jobs have ended, the worker ends the attempt and [`run`](Self::run) returns
    /// [`Error::Stuck`]. The program should then exit, which is the only way to stop the handler.
    pub fn stop_timeout(mut self, time: Duration) -> Self {
        self.stop_timeout = time;
        self
    }

    /// The time after which a job that was told to stop at once counts as stuck.
    fn stuck_after(&self) -> Duration {
        // Middleware is dropped after a second grace period. `Duration::MAX` drops nothing, so there is no wait for it.
        self.stop_timeout.saturating_add(self.cancel_grace.checked_mul(2).unwrap_or_default())
    }

    /// [Aborts](WorkerHandle::abort) this long after [`WorkerHandle::drain`]. After an abort, the worker also gives up
    /// on a cluster that has not answered for 10 s. By default, there is no timeout.
    pub fn shutdown_timeout(mut self, time: Duration) -> Self {
        self.shutdown_timeout = Some(time);
        self
    }

    /// The batch job in which the worker runs, for people and provisioners.
    pub fn allocation(mut self, allocation: Allocation) -> Self {
        self.allocation = Some(allocation);
        self
    }

    /// Calls a function when the worker begins to end for another reason than its [handle](Self::handle).
    pub fn on_leave(mut self, listener: impl Fn(Leaving) + Send + Sync + 'static) -> Self {
        self.on_leave = Arc::new(listener);
        self
    }

    /// Calls a function with each answer to the worker's results, on the thread that sends heartbeats.
    #[doc(hidden)]
    pub fn on_ack(mut self, listener: impl Fn(&ResultAck) + Send + Sync + 'static) -> Self {
        self.on_ack = Arc::new(listener);
        self
    }

    /// Lets the [`machine`](Self::machine)'s disk follow what is free, in MiB. `measure` is called before each request for
    /// jobs, on the thread that sends heartbeats, so it must return quickly. `None` changes nothing.
    pub fn free_disk(mut self, measure: impl Fn() -> Option<u32> + Send + Sync + 'static) -> Self {
        self.free_disk = Some(Arc::new(measure));
        self
    }

    /// Largest number of jobs to lease in one request. Default 100, at least 1.
    pub fn lease_batch(mut self, jobs: usize) -> Self {
        self.batch = jobs.max(1);
        self
    }

    /// Leases up to this many jobs ahead while jobs take less than a quarter of a second, so that no slot waits for the
    /// cluster. Default 0.
    ///
    /// These jobs count as running for caps, and start before better ones that are submitted meanwhile. A job that
    /// cannot start within a second is [released](JobOutcome::released).
    pub fn prefetch(mut self, jobs: usize) -> Self {
        self.prefetch = prefetch::Rule::up_to(jobs);
        self
    }

    /// Like [`prefetch`](Self::prefetch), for a worker that may get any kind of job: only after 32 jobs in a row have
    /// succeeded within 50 ms each with an attempt to spare, and at most 64, or as many as it runs in that time.
    pub fn prefetch_cautiously(mut self) -> Self {
        self.prefetch = prefetch::Rule::CAUTIOUS;
        self
    }

    /// The worker's name. The cluster takes its [machine](moso_proto::worker::machine_of) from it, so that a failed job
    /// is retried on another. Default: `HOST:PID`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.session.worker = name.into();
        self
    }

    /// The node to try first. It may still send the worker elsewhere, for example if it has too many. Default: any,
    /// and the one from which the jobs come once the worker is busy.
    pub fn node(mut self, node: impl Into<NodeRef>) -> Self {
        self.session.node = Some(node.into());
        self
    }

    /// What the worker offers to each job or wants (cores, memory, tags, label, …). Only jobs that fit are leased. The
    /// request's queues, number of jobs, wait, total and counts are ignored; the worker sets them.
    pub fn offer(mut self, mut offer: LeaseRequest) -> Self {
        if offer.body_types.is_empty() {
            offer.body_types = self.request.body_types;
        }
        self.request = LeaseRequest { queues: self.request.queues, request_id: 0, max_jobs: 0, wait_ms: 0, ..offer };
        self
    }

    pub(crate) fn request_mut(&mut self) -> &mut LeaseRequest {
        &mut self.request
    }

    /// Returns a handle that stops the worker.
    pub fn handle(&self) -> WorkerHandle {
        WorkerHandle { control: self.control.clone() }
    }

    /// Runs until [`WorkerHandle::drain`] or [`WorkerHandle::abort`] is called, or it [leaves](Leaving). Each job runs in its own task, and
    /// fails if that panics. Dropping the future aborts the jobs; their leases then expire.
    ///
    /// At the start, it waits for busy nodes for up to 15 times the retry budget, unless all refuse its connections.
    ///
    /// # Errors
    /// [`Error::Refused`] if the cluster rejects the worker, for example because a queue does not exist; running jobs
    /// end and are reported first. [`Error::Unreachable`] if no node answers at the start, or during an abort. In
    /// between, the worker waits for the cluster to come back, up to its [`cut_off_timeout`](Self::cut_off_timeout).
    ///
    /// [`Error::Stuck`] if a handler [does not stop](Self::stop_timeout). A runtime cannot shut down while a future blocks
    /// one of its threads, so if that is still the case 10 s later, the worker exits the process with code 1.
    pub async fn run<F, Fut>(self, handler: F) -> Result<WorkerReport>
    where
        F: Fn(Job) -> Fut,
        Fut: Future<Output = JobOutcome> + Send + 'static,
    {
        if self.request.queues.is_empty() {
            return Err(Error::invalid("a worker needs at least one queue"));
        }
        let (thread, on_leave) = (thread::shared()?, self.on_leave.clone());
        self.client.pool().move_to(&thread);
        let cancel_grace = (!self.cancels_itself).then_some(self.cancel_grace);
        let (handlers, serving) = handlers::serve(handler, cancel_grace, move |why| on_leave(why));
        let main_loop = async move {
            let session = self.first_session().await?;
            Run::new(self, session, handlers).until_drained().await
        };
        // Unlike a `JoinHandle`, a set aborts its task when this future is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(main_loop.in_current_span(), &thread);
        serving.await;
        task.join_all().await.remove(0)
    }
}
