//! A leased job, as the worker's closure sees it.

use super::confirmation::Confirmation;
use super::output::Buffer;
use super::signal::{Signal, Stop};
use bytes::Bytes;
use moso_proto::counts::Counts;
use moso_proto::progress::MESSAGE_BYTES_MAX;
use moso_proto::v1::{JobProgress, Lease, Resources};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Maximum length of what a job says about its waiting, bytes.
const WAITS_BYTES_MAX: usize = 1_000;

/// A job's progress, shown to users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// Preparing, for example fetching input files.
    Starting = 1,
    /// Running.
    Running = 2,
}

/// What the closure says about a running job, for the next heartbeat.
#[derive(Debug)]
pub(crate) struct Progress {
    pub phase: AtomicU8,
    pub cpu_ms: AtomicU64,
    pub memory_peak_kib: AtomicU64,
    pub waits: Mutex<Option<String>>,
    /// Boxed, because most jobs report none.
    pub work: Mutex<Option<Box<JobProgress>>>,
    /// Tells the worker that `work` has changed.
    pub changed: Arc<Notify>,
    /// Allocated when the job first prints or is watched.
    pub output: Mutex<Option<Box<Buffer>>>,
}

impl Progress {
    pub fn output(&self) -> MutexGuard<'_, Option<Box<Buffer>>> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes the output of a running job: see [`Job::live_output`].
#[derive(Clone, Debug)]
pub struct LiveOutput(Arc<Progress>);

impl LiveOutput {
    /// Adds to the output. This only copies to a buffer, from which the oldest output is discarded.
    pub fn append(&self, bytes: &[u8]) {
        self.0.output().get_or_insert_default().append(bytes);
    }
}

/// A leased job.
#[derive(Clone, Debug)]
pub struct Job {
    /// The job's id.
    pub id: u64,
    /// Number of this attempt, from 1. Use it as a fencing token for everything that the job writes.
    pub attempt: u32,
    /// The task that the job belongs to.
    pub task: u64,
    /// Position in the task, from 0.
    pub index: u32,
    /// The queue from which it was leased.
    pub queue: String,
    /// Says how to interpret the body.
    pub body_type: String,
    /// Describes the work.
    pub body: Bytes,
    /// Longest run time, after which the job is [told to stop](Self::is_timed_out). `None`: no limit.
    pub wall_time: Option<Duration>,
    /// What the job may use, according to its submitter. 0: not stated.
    pub needs: Resources,
    /// What it takes of the things that the worker [counts](crate::Worker::count), such as GPUs.
    pub counts: Counts,
    /// The owner of a command or a [Python call](moso_proto::call::PYTHON); otherwise empty.
    pub owner: Box<str>,
    pub(crate) stop: Arc<Signal>,
    progress: Arc<Progress>,
    confirmation: Arc<Confirmation>,
    grace: Duration,
    runs_once: bool,
    pub(crate) spare_attempt: bool,
    allows_overlap: bool,
    memory_limit_mib: Option<u32>,
    pub(super) lost_workers: u32,
    pub(crate) trace_context: Option<Box<moso_proto::v1::TraceContext>>,
}

impl Job {
    pub(crate) fn new(
        lease: Lease,
        stop: Arc<Signal>,
        progress: Arc<Progress>,
        confirmation: Arc<Confirmation>,
        grace: Duration,
    ) -> Self {
        Job {
            id: lease.job_id,
            attempt: lease.attempt,
            task: lease.task_id,
            index: lease.index,
            queue: lease.queue,
            body_type: lease.body_type,
            body: lease.body,
            wall_time: (lease.wall_time_s > 0).then(|| Duration::from_secs(lease.wall_time_s.into())),
            needs: lease.needs.unwrap_or_default(),
            counts: lease.counts,
            owner: lease.owner.into(),
            stop,
            progress,
            confirmation,
            grace,
            runs_once: lease.runs_once,
            spare_attempt: lease.spare_attempt,
            allows_overlap: lease.allows_overlap,
            memory_limit_mib: lease.memory_limit_mib,
            lost_workers: lease.lost_workers,
            trace_context: lease.trace_context.map(Box::new),
        }
    }

    /// Waits until the job must stop, and returns the reason. [`Stop::SoftKilled`] may be followed by another reason;
    /// [`stop`](Self::stop) returns the latest.
    pub async fn stopped(&self) -> Stop {
        self.stop.wait_for(|state| state.stop.or(state.at_once())).await
    }

    /// Waits until the job must stop at once. Like [`stopped`](Self::stopped), but ignores [`Stop::SoftKilled`].
    pub async fn stopped_at_once(&self) -> Stop {
        self.stop.wait_for(|state| state.at_once()).await
    }

    /// Runs a future whose calls present this job's lease. The cluster then gives it only the files and inputs of this job,
    /// and need not search for a leased job that uses them.
    pub fn with_lease<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        crate::net::retry::LEASE.scope((self.id, self.attempt), future)
    }

    /// Why the job must stop, if it must.
    pub fn stop(&self) -> Option<Stop> {
        self.stop.state().stop
    }

    /// Whether [`stopped`](Self::stopped) would return at once.
    pub(crate) fn must_stop(&self) -> bool {
        let state = self.stop.state();
        state.stop.is_some() || state.is_closed
    }

    /// Whether the job got [`Stop::Killed`] because it exceeded its [wall time](Self::wall_time). The attempt then fails,
    /// whatever the closure returns.
    pub fn is_timed_out(&self) -> bool {
        self.stop.state().is_timed_out
    }

    /// Whether the lease is confirmed, so that no other worker can have the job. A heartbeat confirms it for three
    /// quarters of its duration. During the [grace period](crate::Worker::outage_grace), a job that is not told to
    /// [stop](Self::stop) may still be unconfirmed.
    pub fn is_confirmed(&self) -> bool {
        Instant::now() < self.confirmation.until() && !matches!(self.stop(), Some(Stop::Lost | Stop::Fenced))
    }

    /// When the worker sent the last heartbeat that confirmed the lease, or else when the lease arrived.
    pub fn confirmed_at(&self) -> Instant {
        self.confirmation.at()
    }

    /// Waits until the lease [is confirmed](Self::is_confirmed). That may never happen, so wait for
    /// [`stopped`](Self::stopped) at the same time.
    pub async fn confirmed(&self) {
        loop {
            let renewed = self.confirmation.renewed.notified();
            if self.is_confirmed() {
                return;
            }
            renewed.await;
        }
    }

    /// Waits until the lease is no longer [confirmed](Self::is_confirmed).
    pub async fn unconfirmed(&self) {
        while self.is_confirmed() {
            tokio::select! {
                () = tokio::time::sleep_until(self.confirmation.until().into()) => {}
                _ = self.stop.wait_for(|state| state.stop.filter(|stop| matches!(stop, Stop::Lost | Stop::Fenced))) => {}
            }
        }
    }

    /// How long the lease may stay unconfirmed before the job gets [`Stop::Fenced`].
    pub fn outage_grace(&self) -> Duration {
        self.grace
    }

    /// Whether its owner allows only one attempt, so that the cluster starts no other when the lease expires.
    pub fn runs_once(&self) -> bool {
        self.runs_once
    }

    /// Whether its task or queue lets it run on while its lease is unconfirmed, although another attempt may have started.
    pub fn allows_overlap(&self) -> bool {
        self.allows_overlap
    }

    /// How much memory the job may use, MiB; 0: any amount. This is the memory in [`needs`](Self::needs), unless that
    /// is only an estimate from the task's scouts.
    pub fn memory_limit_mib(&self) -> u32 {
        self.memory_limit_mib.unwrap_or(self.needs.memory_mib)
    }

    /// A handle for output that users can watch with `moso logs -f` while the job runs. It leaves the worker only on
    /// request. Its end is stored with the result, unless that has its own [output](crate::JobOutcome::output).
    pub fn live_output(&self) -> LiveOutput {
        LiveOutput(self.progress.clone())
    }

    /// Reports the job's phase with the next heartbeat. Initially it is [`Phase::Running`].
    pub fn set_phase(&self, phase: Phase) {
        self.progress.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Reports that `done` of `total` units of work are complete. Pass 0 as `total` if it is unknown. The message is
    /// truncated to 200 bytes.
    ///
    /// `moso job` and the web UI show the progress until the attempt ends. This method does not wait, and may be called
    /// in a loop: the worker sends only the latest value, about once a second.
    pub fn set_progress(&self, done: u64, total: u64, message: &str) {
        let message = message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned();
        let new = JobProgress { done, total, message };
        let mut work = self.progress.work.lock().unwrap_or_else(PoisonError::into_inner);
        if work.as_deref() != Some(&new) {
            **work.get_or_insert_default() = new;
            self.progress.changed.notify_one();
        }
    }

    /// Reports with the next heartbeats what holds up the job, such as the outage of a storage, in up to 1,000 bytes.
    /// `None`: it goes on.
    pub fn set_waits(&self, text: Option<&str>) {
        let text = text.map(|text| text[..text.floor_char_boundary(WAITS_BYTES_MAX)].to_owned());
        *self.progress.waits.lock().unwrap_or_else(PoisonError::into_inner) = text;
    }

    /// Reports with the next heartbeat what the job has used so far. Users see it while the job runs.
    pub fn set_usage(&self, cpu: Duration, memory_peak_kib: u64) {
        self.progress.cpu_ms.store(cpu.as_millis() as u64, Ordering::Relaxed);
        self.progress.memory_peak_kib.store(memory_peak_kib, Ordering::Relaxed);
    }
}
