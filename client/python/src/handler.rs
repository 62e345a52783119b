//! The handler of typed jobs. It passes each job to one of Python's threads and waits for the answer.

use crate::error::Failure;
use crate::queue::{Json, duration};
use moso_client::{Context, JobError};
use pyo3::prelude::*;
use serde_json::value::RawValue;
use tokio::sync::mpsc;

type Answer = Result<Box<RawValue>, JobError>;

pub async fn handle(payload: Json, context: Context, threads: mpsc::UnboundedSender<impl From<TypedJob>>) -> Answer {
    let (answer, mut answers) = mpsc::channel(1);
    let _ = threads.send(TypedJob { payload, context: context.clone(), answer }.into());
    let answer = answers.recv().await.ok_or("the handler's thread has ended")?;
    // A function that returns early because it must stop has not done its work.
    context.check_cancelled()?;
    answer
}

#[pyclass(frozen, module = "moso._native")]
pub struct TypedJob {
    payload: Json,
    context: Context,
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
    fn fields(&self) -> (u64, &str, u32, bool) {
        let context = &self.context;
        (context.job_id(), context.kind(), context.attempt(), context.is_last_attempt())
    }

    fn payload(&self) -> &str {
        self.payload.0.get()
    }

    fn must_stop(&self) -> bool {
        self.context.is_cancelled()
    }

    fn is_confirmed(&self) -> bool {
        self.context.is_confirmed()
    }

    fn set_progress(&self, done: u64, total: u64, message: String) {
        self.context.set_progress(done, total, &message);
    }

    fn finish(&self, output: String) -> PyResult<()> {
        self.end(Ok(RawValue::from_string(output).map_err(Failure::from)?));
        Ok(())
    }

    fn fail(&self, message: String, is_permanent: bool) {
        self.end(Err(if is_permanent { JobError::permanent(message) } else { JobError::new(message) }));
    }

    fn retry_after(&self, delay: String) -> PyResult<()> {
        self.end(Err(JobError::retry_after(duration("delay", &delay)?)));
        Ok(())
    }
}
