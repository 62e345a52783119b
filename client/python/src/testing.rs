//! Binds the client crate's stand-ins for a cluster and for a leased job.

use crate::client::Client;
use crate::error::Failure;
use crate::handler::Context;
use crate::options::optional_duration;
use crate::queue::Json;
use pyo3::prelude::*;
use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

/// The fields of `moso.Enqueued`.
type Enqueued = (u64, String, String, Option<f64>, Option<String>, i32, u32, String);

#[pyclass(frozen, module = "moso._native")]
pub struct Recorder(moso_client::TestQueue);

#[pymethods]
impl Recorder {
    #[new]
    fn new() -> Self {
        Recorder(moso_client::TestQueue::new("test"))
    }

    fn client(&self) -> Client {
        Client::recording(self.0.queue().client().clone())
    }

    fn enqueued(&self) -> Vec<Enqueued> {
        let mut all = Vec::new();
        for kind in BTreeSet::from_iter(self.0.kinds()) {
            for job in self.0.enqueued_as::<Json>(&kind) {
                let run_at = job.run_at.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
                let (run_at, payload) = (run_at.map(|time| time.as_secs_f64()), job.payload.0.get().to_owned());
                let (key, attempts) = (job.unique_key, job.max_attempts);
                all.push((job.id, kind.clone(), payload, run_at, key, job.priority, attempts, job.queue));
            }
        }
        all
    }
}

#[pyclass(frozen, module = "moso._native")]
pub struct TestJob(moso_client::TestJob);

#[pymethods]
impl TestJob {
    #[new]
    fn new(id: u64, attempt: u32, is_last_attempt: bool, timeout: Option<String>) -> Result<Self, Failure> {
        let job = moso_client::TestJob::new().id(id).attempt(attempt);
        let job =
            optional_duration("timeout", timeout.as_deref())?.into_iter().fold(job, moso_client::TestJob::timeout);
        Ok(TestJob(if is_last_attempt { job.last_attempt() } else { job }))
    }

    fn context(&self) -> Context {
        Context(self.0.context())
    }

    fn cancel(&self) {
        self.0.cancel();
    }

    fn progress(&self) -> Option<(u64, u64, String)> {
        self.0.progress()
    }
}
