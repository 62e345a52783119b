//! A worker whose jobs Python's threads take. Its heartbeats need no GIL.

use crate::client::Client;
use crate::error::Failure;
use crate::handler::{self, TypedJob};
use crate::queue::duration;
use crate::runtime::{self, Local, Running, wait};
use moso_client::v1::LeaseRequest;
use moso_client::{JobOutcome, WorkerHandle, WorkerReport};
use moso_proto::pilot::error::STAGE_OUT;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot};

/// How long Python may take to raise the error about a stuck handler.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);

/// The numbers of jobs that have finished and failed.
type Report = moso_client::Result<(u64, u64)>;
/// What a job has returned, and the text of its exception.
type Answer = (Option<Vec<u8>>, Option<String>);

/// A job on its way to one of Python's threads.
#[derive(IntoPyObject)]
#[expect(clippy::large_enum_variant, reason = "the value is unpacked at once")]
pub enum Leased {
    Plain(Job),
    Typed(TypedJob),
}

impl From<TypedJob> for Leased {
    fn from(job: TypedJob) -> Self {
        Leased::Typed(job)
    }
}

#[pyclass(frozen, module = "moso._native")]
pub struct Job {
    job: moso_client::Job,
    answer: std::sync::Mutex<Option<oneshot::Sender<Answer>>>,
}

#[pymethods]
impl Job {
    fn fields<'py>(&self, py: Python<'py>) -> (u64, u64, u32, u32, &str, Bound<'py, PyBytes>) {
        let job = &self.job;
        (job.id, job.task, job.index, job.attempt, &job.queue, PyBytes::new(py, &job.body))
    }

    fn must_stop(&self) -> bool {
        self.job.stop().is_some()
    }

    fn is_confirmed(&self) -> bool {
        self.job.is_confirmed()
    }

    fn set_progress(&self, done: u64, total: u64, message: String) {
        self.job.set_progress(done, total, &message);
    }

    fn end(&self, value: Option<Vec<u8>>, error: Option<String>) {
        if let Some(answer) = self.answer.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // The worker may have ended.
            let _ = answer.send((value, error));
        }
    }
}

async fn run(client: moso_client::Client, job: moso_client::Job, threads: mpsc::UnboundedSender<Leased>) -> JobOutcome {
    let (answer, answered) = oneshot::channel();
    let _ = threads.send(Leased::Plain(Job { job: job.clone(), answer: Some(answer).into() }));
    let Ok((value, error)) = answered.await else { return JobOutcome::released() };
    // A function that returns early because it must stop has not done its work.
    if job.stop().is_some() {
        return JobOutcome::cancelled();
    }
    let outcome = error.map_or_else(JobOutcome::finished, |text| JobOutcome::failed("exe", 1, text).exit_code(1));
    let Some(value) = value else { return outcome };
    let stored = tokio::select! {
        biased;
        stored = client.store_value(&job, value.into()) => stored,
        _ = job.stopped_at_once() => return JobOutcome::cancelled(),
    };
    match stored {
        Ok(value) => outcome.value(value),
        Err(error) => {
            JobOutcome::failed("worker", STAGE_OUT, format!("cannot store the return value: {error}")).no_retry()
        }
    }
}

/// The outage grace and the stop timeout, unless they have their defaults.
#[derive(FromPyObject)]
struct Times(Option<String>, Option<String>);

impl Times {
    fn parse(self) -> Result<[Option<Duration>; 2], Failure> {
        let parse = |name, text: Option<String>| text.map(|text| duration(name, &text)).transpose();
        Ok([parse("outage_grace", self.0)?, parse("stop_timeout", self.1)?])
    }
}

/// Applies what both kinds of worker have in common.
fn configure(worker: moso_client::Worker, [outage_grace, stop_timeout]: [Option<Duration>; 2]) -> moso_client::Worker {
    // A thread cannot be interrupted, so a cancelled job keeps its slot and its lease until its function returns.
    let worker = worker.cancel_grace(Duration::MAX);
    let worker = outage_grace.into_iter().fold(worker, moso_client::Worker::outage_grace);
    stop_timeout.into_iter().fold(worker, moso_client::Worker::stop_timeout)
}

struct Work {
    handle: WorkerHandle,
    jobs: Arc<Mutex<mpsc::UnboundedReceiver<Leased>>>,
    ended: Arc<Mutex<mpsc::Receiver<Report>>>,
    is_joined: Arc<AtomicBool>,
    _running: Running,
}

#[pyclass(frozen, module = "moso._native")]
pub struct Worker(Local<Work>);

impl Worker {
    fn start(
        py: Python<'_>,
        handle: WorkerHandle,
        jobs: mpsc::UnboundedReceiver<Leased>,
        run: impl Future<Output = moso_client::Result<WorkerReport>> + Send + 'static,
    ) -> PyResult<Self> {
        let (end, ended) = mpsc::channel(1);
        let is_joined = Arc::<AtomicBool>::default();
        let joined = is_joined.clone();
        let running = runtime::spawn(py, async move {
            let report = run.await.map(|report| (report.finished, report.failed));
            let _ = end.send(report.clone()).await;
            let Err(error @ moso_client::Error::Stuck { .. }) = report else { return };
            // While a handler holds the GIL, no Python code runs that could end the process.
            tokio::time::sleep(RAISE_TIMEOUT).await;
            if !joined.load(Ordering::Relaxed) {
                let _ = writeln!(std::io::stderr(), "moso: exiting, because a handler holds the GIL: {error}");
                std::process::exit(1);
            }
        })?;
        let (jobs, ended) = (Arc::new(jobs.into()), Arc::new(ended.into()));
        Ok(Worker(Local::new(Work { handle, jobs, ended, is_joined, _running: running })))
    }
}

#[pymethods]
impl Worker {
    #[new]
    fn new(
        py: Python<'_>,
        client: &Client,
        queues: Vec<String>,
        slots: usize,
        offer: (String, Vec<String>),
        times: Times,
    ) -> PyResult<Self> {
        let (client, (body_type, tags)) = (client.get(py)?, offer);
        let offer = LeaseRequest { body_types: vec![body_type], tags, ..LeaseRequest::default() };
        let (threads, jobs) = mpsc::unbounded_channel();
        let worker = queues.into_iter().fold(moso_client::Worker::new(&client), moso_client::Worker::queue);
        let worker = configure(worker.slots(slots).offer(offer), times.parse()?);
        Worker::start(py, worker.handle(), jobs, worker.run(move |job| run(client.clone(), job, threads.clone())))
    }

    #[staticmethod]
    fn typed(
        py: Python<'_>,
        client: &Client,
        queue: String,
        slots: usize,
        offer: (Vec<String>, Vec<String>),
        times: Times,
        shutdown_timeout: Option<String>,
    ) -> PyResult<Self> {
        let ((kinds, tags), (threads, jobs)) = (offer, mpsc::unbounded_channel());
        let times = times.parse()?;
        let mut worker =
            client.get(py)?.queue(queue).worker().slots(slots).configure(|worker| configure(worker, times));
        for kind in kinds {
            let threads = threads.clone();
            worker =
                worker.handle_as(&kind, move |payload, context| handler::handle(payload, context, threads.clone()));
        }
        for tag in tags {
            worker = worker.tag(tag);
        }
        if let Some(time) = shutdown_timeout {
            worker = worker.shutdown_timeout(duration("shutdown_timeout", &time)?);
        }
        Worker::start(py, worker.shutdown_handle(), jobs, worker.run())
    }

    fn next(&self, py: Python<'_>) -> PyResult<Option<Leased>> {
        let jobs = self.0.get()?.jobs.clone();
        wait(py, async move { Ok(jobs.lock().await.recv().await) })
    }

    fn stop(&self, at_once: bool) -> PyResult<()> {
        self.0.get().map(|work| if at_once { work.handle.abort() } else { work.handle.drain() })
    }

    fn join(&self, py: Python<'_>) -> PyResult<(u64, u64)> {
        let work = self.0.get()?;
        let ended = work.ended.clone();
        let report = wait(py, async move {
            Ok(ended.lock().await.recv().await.ok_or(Failure::Other("the worker has stopped".into()))??)
        });
        work.is_joined.store(true, Ordering::Relaxed);
        report
    }
}
