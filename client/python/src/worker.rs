//! A worker whose jobs Python takes. Its heartbeats need neither the GIL nor an event loop.

use crate::client::Client;
use crate::error::{Failure, Result};
use crate::events::Events;
use crate::handler::{self, TypedJob};
use crate::options::{mebibytes, optional_duration};
use crate::runtime::{self, Local, Running};
use moso_client::v1::{LeaseRequest, Resources};
use moso_client::{JobOutcome, TypedWorker, WorkerHandle, WorkerReport};
use moso_proto::counts::GPU;
use moso_proto::pilot::error::STAGE_OUT;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use serde::Deserialize;
use std::io::Write as _;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long Python may take to raise the error about a stuck handler, and to end its coroutines.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);

/// The jobs to start, the jobs and attempts to stop, and the report if the worker has ended.
type Taken = (Vec<Leased>, Vec<(u64, u32)>, Option<Report>);
/// What a job has returned, and the text of its exception.
type Answer = (Option<Vec<u8>>, Option<String>);

/// A job on its way to Python.
#[derive(IntoPyObject)]
#[expect(clippy::large_enum_variant, reason = "the value is unpacked at once")]
pub enum Leased {
    Plain(Job),
    Typed(TypedJob),
}

/// The numbers of jobs that a worker has run. It becomes a dictionary.
#[derive(IntoPyObject)]
pub struct Report {
    finished: u64,
    failed: u64,
}

/// The worker's slots limit how many of these wait for Python.
#[expect(clippy::large_enum_variant, reason = "nearly every event is a start")]
pub enum Event {
    Started(Leased),
    /// A job and its attempt.
    Stopped(u64, u32),
    Ended(moso_client::Result<Report>),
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

async fn run(client: moso_client::Client, job: moso_client::Job, events: Arc<Events<Event>>) -> JobOutcome {
    let (answer, answered) = oneshot::channel();
    events.add(Event::Started(Leased::Plain(Job { job: job.clone(), answer: Some(answer).into() })));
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

/// The keywords of both kinds of worker. `None` keeps the crate's default.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    slots: usize,
    tags: Vec<String>,
    queues: Vec<String>,
    name: Option<String>,
    prefetch: Option<usize>,
    cores: u32,
    memory: Option<String>,
    gpus: Option<u32>,
    outage_grace: Option<String>,
    stop_timeout: Option<String>,
    shutdown_timeout: Option<String>,
    idle_timeout: Option<String>,
}

impl Settings {
    /// Parses the settings, and returns the function that applies them.
    fn read(json: &str, body_types: Vec<String>) -> Result<impl FnOnce(moso_client::Worker) -> moso_client::Worker> {
        use moso_client::Worker;
        let given: Settings = serde_json::from_str(json)?;
        let outage_grace = optional_duration("outage_grace", given.outage_grace.as_deref())?;
        let stop_timeout = optional_duration("stop_timeout", given.stop_timeout.as_deref())?;
        let shutdown_timeout = optional_duration("shutdown_timeout", given.shutdown_timeout.as_deref())?;
        let idle_timeout = optional_duration("idle_timeout", given.idle_timeout.as_deref())?;
        let memory_mib = mebibytes(given.memory.as_deref())?.unwrap_or_default();
        Ok(move |worker: Worker| {
            // Dropping a future would stop nothing in Python, so a cancelled job is kept until its handler has ended.
            let worker = worker.cancel_grace(Duration::MAX).slots(given.slots);
            let worker = worker.offer(LeaseRequest { body_types, tags: given.tags, ..LeaseRequest::default() });
            let worker = worker.machine(Resources { cores: given.cores, memory_mib, ..Resources::default() });
            let worker = given.gpus.into_iter().fold(worker, |worker, gpus| worker.count(GPU, gpus));
            let worker = given.queues.into_iter().fold(worker, Worker::queue);
            let worker = given.name.into_iter().fold(worker, Worker::name);
            let worker = given.prefetch.into_iter().fold(worker, Worker::prefetch);
            let worker = outage_grace.into_iter().fold(worker, Worker::outage_grace);
            let worker = stop_timeout.into_iter().fold(worker, Worker::stop_timeout);
            let worker = shutdown_timeout.into_iter().fold(worker, Worker::shutdown_timeout);
            idle_timeout.into_iter().fold(worker, Worker::idle_timeout)
        })
    }
}

struct Work {
    handle: WorkerHandle,
    events: Arc<Events<Event>>,
    can_exit: Arc<AtomicBool>,
    _running: Running,
}

#[pyclass(frozen, module = "moso._native")]
pub struct Worker(Local<Work>);

/// A handler that holds the GIL or blocks its event loop keeps Python from raising the error, and a coroutine that
/// survives its cancellation keeps `asyncio.run` from returning. Meanwhile its job would run again elsewhere.
async fn exit_unless(can_exit: Arc<AtomicBool>, error: moso_client::Error) {
    tokio::time::sleep(RAISE_TIMEOUT).await;
    if !can_exit.load(Ordering::Relaxed) {
        let _ = writeln!(std::io::stderr(), "moso: exiting, because Python cannot end a handler: {error}");
        std::process::exit(1);
    }
}

impl Worker {
    fn start(
        py: Python<'_>,
        handle: WorkerHandle,
        events: Arc<Events<Event>>,
        run: impl Future<Output = moso_client::Result<WorkerReport>> + Send + 'static,
    ) -> PyResult<Self> {
        let can_exit = Arc::<AtomicBool>::default();
        let (own_events, own_can_exit) = (events.clone(), can_exit.clone());
        let running = runtime::spawn(py, async move {
            let report = run.await.map(|report| Report { finished: report.finished, failed: report.failed });
            if let Err(error @ moso_client::Error::Stuck { .. }) = &report {
                tokio::spawn(exit_unless(own_can_exit, error.clone()));
            }
            own_events.add(Event::Ended(report));
        })?;
        Ok(Worker(Local::new(Work { handle, events, can_exit, _running: running })))
    }
}

#[pymethods]
impl Worker {
    #[new]
    fn new(py: Python<'_>, client: &Client, body_type: String, settings: &str) -> PyResult<Self> {
        let (client, events) = (client.get(py)?, Arc::new(Events::new()?));
        let worker = Settings::read(settings, vec![body_type])?(moso_client::Worker::new(&client));
        Worker::start(
            py,
            worker.handle(),
            events.clone(),
            worker.run(move |job| run(client.clone(), job, events.clone())),
        )
    }

    #[staticmethod]
    fn typed(py: Python<'_>, client: &Client, queue: String, kinds: Vec<String>, settings: &str) -> PyResult<Self> {
        let events = Arc::new(Events::new()?);
        let add = |worker: TypedWorker, kind: &String| {
            let events = events.clone();
            worker.handle_as(kind, move |payload, context| {
                let (starts, stops) = (events.clone(), events.clone());
                let start = move |job| starts.add(Event::Started(Leased::Typed(job)));
                handler::handle(payload, context, start, move |id, attempt| stops.add(Event::Stopped(id, attempt)))
            })
        };
        let worker = client.get(py)?.queue(queue).worker().configure(Settings::read(settings, Vec::new())?);
        let worker = kinds.iter().fold(worker, add);
        Worker::start(py, worker.shutdown_handle(), events, worker.run())
    }

    fn fileno(&self) -> PyResult<RawFd> {
        Ok(self.0.get()?.events.fileno())
    }

    fn take(&self) -> PyResult<Taken> {
        let (mut started, mut stopped, mut report) = Taken::default();
        for event in self.0.get()?.events.take()? {
            match event {
                Event::Started(job) => started.push(job),
                Event::Stopped(id, attempt) => stopped.push((id, attempt)),
                Event::Ended(end) => report = Some(end.map_err(Failure::from)?),
            }
        }
        Ok((started, stopped, report))
    }

    fn stop(&self, at_once: bool) -> PyResult<()> {
        self.0.get().map(|work| if at_once { work.handle.abort() } else { work.handle.drain() })
    }

    fn confirm_can_exit(&self) -> PyResult<()> {
        self.0.get().map(|work| work.can_exit.store(true, Ordering::Relaxed))
    }
}
