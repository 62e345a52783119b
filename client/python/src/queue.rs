//! Binds the client crate's typed jobs, so that Python has the same defaults and rules as Rust.

use crate::client::Client;
use crate::error::Result;
use crate::runtime::within;
use crate::schedule::read_timing;
use crate::spec::parsed;
use moso_client::JobKind;
use moso_overview::parse;
use pyo3::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::time::Duration;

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
    priority: Option<i32>,
    max_attempts: Option<u32>,
    backoff: Option<(String, String)>,
    tags: Vec<String>,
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

#[pyclass(frozen, module = "moso._native")]
pub struct Queue {
    client: Py<Client>,
    name: String,
}

impl Queue {
    fn ask<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(moso_client::Queue) -> F,
    ) -> PyResult<T> {
        self.client.get().ask(py, |client| work(client.queue(&self.name)))
    }
}

#[pymethods]
impl Queue {
    #[new]
    fn new(client: Py<Client>, name: String) -> Self {
        Queue { client, name }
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
            let output = async { queue.job_as::<Json>(&kind, id).await?.output().await };
            Ok(within(seconds, output).await.transpose()?.map(|json| json.get().to_owned()))
        })
    }

    fn status(&self, py: Python<'_>, kind: String, id: u64) -> PyResult<String> {
        self.ask(py, |queue| async move {
            let status = queue.job_as::<Json>(&kind, id).await?.status().await?;
            Ok(serde_json::to_string(&status)?)
        })
    }

    fn cancel(&self, py: Python<'_>, kind: String, id: u64) -> PyResult<()> {
        self.ask(py, |queue| async move { Ok(queue.job_as::<Json>(&kind, id).await?.cancel().await?) })
    }
}
