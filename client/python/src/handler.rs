//! The handler of typed jobs. It passes each job to Python and waits for the answer.

use crate::error::Failure;
use crate::options::duration;
use crate::queue::Json;
use crate::request::Request;
use crate::runtime::within;
use crate::trace::TraceContext;
use moso_client::JobError;
use pyo3::prelude::*;
use serde_json::value::RawValue;
use tokio::sync::mpsc;

type Answer = Result<Box<RawValue>, JobError>;

/// Passes the job to `start`, and its ID and attempt to `stop` if it must stop.
pub async fn handle(
    payload: Json,
    context: moso_client::Context,
    start: impl FnOnce(TypedJob),
    stop: impl FnOnce(u64, u32),
) -> Answer {
    let (answer, mut answers) = mpsc::channel(1);
    start(TypedJob { payload, context: context.clone(), answer });
    let answer = tokio::select! {
        biased;
        answer = answers.recv() => answer,
        () = context.cancelled() => {
            stop(context.job_id(), context.attempt());
            // The job keeps its slot and its lease until a thread has returned, or a coroutine has cleaned up.
            answers.recv().await
        }
    };
    // A function that returns early because it must stop has not done its work.
    context.check_cancelled()?;
    // Python drops a job only if its worker is interrupted before the handler starts.
    answer.unwrap_or_else(|| Err(JobError::retry_after(std::time::Duration::ZERO)))
}

#[pyclass(frozen, module = "moso._native")]
pub struct TypedJob {
    payload: Json,
    context: moso_client::Context,
    answer: mpsc::Sender<Answer>,
}

impl TypedJob {
    fn end(&self, answer: Answer) {
        // The worker may have ended.
        let _ = self.answer.try_send(answer);
    }
}

#[pymethods]
impl TypedJob {
    fn context(&self) -> Context {
        Context(self.context.clone())
    }

    fn payload(&self) -> &str {
        self.payload.0.get()
    }

    fn finish(&self, output: &[u8]) {
        self.end(serde_json::from_slice(output).map_err(JobError::permanent));
    }

    fn fail(&self, message: String, is_permanent: bool) {
        self.end(Err(if is_permanent { JobError::permanent(message) } else { JobError::new(message) }));
    }

    fn retry_after(&self, delay: &str) {
        let delay = duration("delay", delay).map_err(|failure| PyErr::from(failure).to_string());
        self.end(Err(delay.map_or_else(JobError::new, JobError::retry_after)));
    }
}

#[pyclass(frozen, module = "moso._native")]
pub struct Context(pub moso_client::Context);

#[pymethods]
impl Context {
    fn fields(&self) -> (u64, u64, &str, &str, u32, bool) {
        let job = &self.0;
        (job.job_id(), job.task_id(), job.kind(), job.queue_name(), job.attempt(), job.is_last_attempt())
    }

    fn timeout(&self) -> Option<f64> {
        self.0.timeout().map(|time| time.as_secs_f64())
    }

    fn trace_context(&self) -> Option<TraceContext> {
        self.0.trace_context().map(TraceContext)
    }

    fn must_stop(&self) -> bool {
        self.0.is_cancelled()
    }

    fn is_confirmed(&self) -> bool {
        self.0.is_confirmed()
    }

    fn set_progress(&self, done: u64, total: u64, message: String) {
        self.0.set_progress(done, total, &message);
    }

    fn write(&self, output: &[u8]) {
        self.0.live_output().append(output);
    }

    fn stopped(&self, seconds: Option<f64>) -> Request {
        let context = self.0.clone();
        Request::new(async move { Ok(within(seconds, context.cancelled()).await.is_some()) })
    }

    fn confirmed(&self) -> Request {
        let context = self.0.clone();
        Request::unit(async move { context.confirmed().await.map_err(|error| Failure::Other(error.to_string())) })
    }
}
