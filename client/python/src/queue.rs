//! Binds the client crate's typed jobs, so that Python has the same defaults and rules as Rust.

use crate::client::Client;
use crate::error::Result;
use crate::runtime::within;
use crate::schedule::read_timing;
use crate::spec::parsed;
use futures::{StreamExt, TryStreamExt};
use moso_client::JobKind;
use moso_client::{JobQuery, JobState};
use moso_overview::parse;
use pyo3::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// A payload of any kind. It stays text, so that large integers and the order of keys are preserved.
#[derive(Serialize, Deserialize)]
pub struct Json(pub Box<RawValue>);

impl JobKind for Json {
    const NAME: &str = "JSON";
    type Output = Box<RawValue>;
}

/// `None` keeps the crate's default.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    delay: Option<String>,
    timeout: Option<String>,
    unique_key: Option<String>,
    unique_until_started: Option<String>,
    priority: Option<i32>,
    max_attempts: Option<u32>,
    backoff: Option<(String, String)>,
    tags: Vec<String>,
}

/// The kind, state and failure of the wanted jobs, as a JSON list.
fn select(queue: &moso_client::Queue, conditions: &str) -> Result<JobQuery> {
    let (kind, state, failure): (Option<String>, Option<JobState>, Option<String>) = serde_json::from_str(conditions)?;
    let query = kind.into_iter().fold(queue.jobs(), JobQuery::kind);
    Ok(failure.into_iter().fold(state.into_iter().fold(query, JobQuery::state), JobQuery::failure))
}

pub fn duration(name: &str, text: &str) -> Result<Duration> {
    parsed(name, Some(text), parse::duration)
}

/// Sets the options that the builders of a job and of a schedule have in common.
macro_rules! with_options {
    ($builder:expr, $options:ident) => {{
        let mut job = $builder;
        if let Some(timeout) = $options.timeout {
            job = job.timeout(duration("timeout", &timeout)?);
        }
        if let Some(priority) = $options.priority {
            job = job.priority(priority);
        }
        if let Some(attempts) = $options.max_attempts {
            job = job.max_attempts(attempts);
        }
        if let Some((initial, max)) = $options.backoff {
            job = job.backoff(duration("backoff", &initial)?, duration("backoff", &max)?);
        }
        $options.tags.into_iter().fold(job, |job, tag| job.tag(tag))
    }};
}

/// The fields of `moso.Enqueued`.
type Enqueued = (u64, String, String, Option<f64>, Option<String>, i32, u32);

/// How long a healthy cluster may take to answer.
const ANSWER_SECONDS: f64 = 2.0;

async fn output_if_ended(
    queue: &moso_client::Queue,
    kind: &str,
    id: u64,
) -> Option<std::result::Result<Box<RawValue>, moso_client::OutputError>> {
    let job = queue.job_as::<Json>(kind, id).await.ok()?;
    if job.status().await.ok()?.state.has_ended() { Some(job.output().await) } else { None }
}

#[pyclass(frozen, module = "moso._native")]
pub struct Queue {
    backend: Backend,
}

enum Backend {
    Cluster(Py<Client>, String),
    Test(moso_client::TestQueue),
}

impl Queue {
    fn ask<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(moso_client::Queue) -> F,
    ) -> PyResult<T> {
        match &self.backend {
            Backend::Cluster(client, name) => client.get().ask(py, |client| work(client.queue(name))),
            Backend::Test(test) => crate::runtime::wait(py, work(test.queue())),
        }
    }
}

#[pymethods]
impl Queue {
    #[new]
    fn new(client: Py<Client>, name: String) -> Self {
        Queue { backend: Backend::Cluster(client, name) }
    }

    #[staticmethod]
    fn test(name: String) -> Self {
        Queue { backend: Backend::Test(moso_client::TestQueue::new(name)) }
    }

    fn enqueued(&self) -> Vec<Enqueued> {
        let Backend::Test(test) = &self.backend else { return Vec::new() };
        let mut all = Vec::new();
        for kind in std::collections::BTreeSet::from_iter(test.kinds()) {
            for job in test.enqueued_as::<Json>(&kind) {
                let run_at =
                    job.run_at.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map(|time| time.as_secs_f64());
                all.push((
                    job.id,
                    kind.clone(),
                    job.payload.0.get().to_owned(),
                    run_at,
                    job.unique_key,
                    job.priority,
                    job.max_attempts,
                ));
            }
        }
        all
    }

    fn enqueue(&self, py: Python<'_>, kind: String, payload: String, options: String) -> PyResult<(u64, bool)> {
        self.ask(py, |queue| async move {
            let options: Options = serde_json::from_str(&options)?;
            let mut job = queue.enqueue_as(kind, Json(RawValue::from_string(payload)?));
            if let Some(delay) = options.delay {
                job = job.delay(duration("delay", &delay)?);
            }
            if let Some(key) = options.unique_key {
                job = job.unique_key(key);
            }
            if let Some(key) = options.unique_until_started {
                job = job.unique_until_started(key);
            }
            let job = with_options!(job, options).await?;
            Ok((job.id(), job.is_duplicate()))
        })
    }

    fn schedule(
        &self,
        py: Python<'_>,
        timing: String,
        kind: String,
        payload: String,
        options: String,
    ) -> PyResult<String> {
        self.ask(py, |queue| async move {
            let options: Options = serde_json::from_str(&options)?;
            let schedule = queue.schedule_as(kind, read_timing(&timing)?, Json(RawValue::from_string(payload)?));
            let schedule = with_options!(schedule, options).await?;
            Ok(serde_json::to_string(&schedule.info().await?)?)
        })
    }

    fn output(&self, py: Python<'_>, kind: String, id: u64, seconds: Option<f64>) -> PyResult<Option<String>> {
        self.ask(py, |queue| async move {
            let output = match within(seconds, async { queue.job_as::<Json>(&kind, id).await?.output().await }).await {
                // A short timeout passes before the cluster can say that the job has ended.
                None if seconds < Some(ANSWER_SECONDS) => {
                    within(Some(ANSWER_SECONDS), output_if_ended(&queue, &kind, id)).await.flatten()
                }
                output => output,
            };
            Ok(output.transpose()?.map(|json| json.get().to_owned()))
        })
    }

    fn status(&self, py: Python<'_>, kind: String, id: u64) -> PyResult<String> {
        self.ask(py, |queue| async move {
            let status = queue.job_as::<Json>(&kind, id).await?.status().await?;
            Ok(serde_json::to_string(&status)?)
        })
    }

    fn retry(&self, py: Python<'_>, kind: String, id: u64) -> PyResult<bool> {
        self.ask(py, |queue| async move { Ok(queue.job_as::<Json>(&kind, id).await?.retry().await?) })
    }

    fn delete(&self, py: Python<'_>, kind: String, id: u64, force: bool) -> PyResult<()> {
        self.ask(py, |queue| async move {
            let job = queue.job_as::<Json>(&kind, id).await?;
            let deleted = if force { job.force_delete().await } else { job.delete().await };
            Ok(deleted?)
        })
    }

    fn payload(&self, py: Python<'_>, kind: String, id: u64) -> PyResult<Option<String>> {
        self.ask(py, |queue| async move {
            Ok(queue.job_as::<Json>(&kind, id).await?.payload().await?.map(|json| json.0.get().to_owned()))
        })
    }

    fn reschedule(&self, py: Python<'_>, kind: String, id: u64, delay: String) -> PyResult<()> {
        self.ask(py, |queue| async move {
            let start = std::time::SystemTime::now().checked_add(duration("delay", &delay)?);
            let start =
                start.ok_or_else(|| crate::error::Failure::Invalid(format!("the delay {delay} is too long")))?;
            Ok(queue.job_as::<Json>(&kind, id).await?.reschedule(start).await?)
        })
    }

    fn find(&self, py: Python<'_>, kind: String, key: String) -> PyResult<Option<u64>> {
        self.ask(py, |queue| async move { Ok(queue.find_as::<Json>(&kind, key).await?.map(|job| job.id())) })
    }

    fn counts(&self, py: Python<'_>) -> PyResult<String> {
        self.ask(py, |queue| async move { Ok(serde_json::to_string(&queue.counts().await?)?) })
    }

    fn count_jobs(&self, py: Python<'_>, conditions: String) -> PyResult<u64> {
        self.ask(py, |queue| async move { Ok(select(&queue, &conditions)?.count().await?) })
    }

    fn list_jobs(&self, py: Python<'_>, conditions: String, limit: Option<usize>) -> PyResult<String> {
        self.ask(py, |queue| async move {
            let jobs: Vec<_> =
                select(&queue, &conditions)?.list().take(limit.unwrap_or(usize::MAX)).try_collect().await?;
            Ok(serde_json::to_string(&jobs)?)
        })
    }

    fn failures(&self, py: Python<'_>, conditions: String) -> PyResult<String> {
        self.ask(py, |queue| async move { Ok(serde_json::to_string(&select(&queue, &conditions)?.failures().await?)?) })
    }

    fn retry_jobs(&self, py: Python<'_>, conditions: String) -> PyResult<String> {
        self.ask(py, |queue| async move { Ok(serde_json::to_string(&select(&queue, &conditions)?.retry().await?)?) })
    }

    fn cancel_jobs(&self, py: Python<'_>, conditions: String) -> PyResult<String> {
        self.ask(py, |queue| async move { Ok(serde_json::to_string(&select(&queue, &conditions)?.cancel().await?)?) })
    }

    fn delete_jobs(&self, py: Python<'_>, conditions: String, force: bool) -> PyResult<String> {
        self.ask(py, |queue| async move {
            let jobs = select(&queue, &conditions)?;
            let changed = if force { jobs.force_delete().await } else { jobs.delete().await };
            Ok(serde_json::to_string(&changed?)?)
        })
    }

    fn cancel(&self, py: Python<'_>, kind: String, id: u64) -> PyResult<()> {
        self.ask(py, |queue| async move { Ok(queue.job_as::<Json>(&kind, id).await?.cancel().await?) })
    }
}
