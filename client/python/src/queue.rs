//! Binds the client crate's typed jobs, so that Python has the same defaults and rules as Rust.

use crate::client::Client;
use crate::error::{Failure, Result};
use crate::options::{Options, with_options};
use crate::request::Request;
use crate::runtime::{Local, PerProcess, within};
use crate::schedule::read_timing;
use crate::trace::TraceContext;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use moso_client::typed::JobInfo;
use moso_client::{JobHandle, JobKind, JobQuery};
use moso_proto::StateSet;
use pyo3::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::to_string;
use serde_json::value::RawValue;
use std::sync::{Arc, OnceLock};
use tokio::sync::Mutex;

/// How long a healthy cluster may take to answer.
const ANSWER_SECONDS: f64 = 2.0;

/// A payload of any kind. It stays text, so that large integers and the order of keys are preserved.
#[derive(Serialize, Deserialize)]
pub struct Json(pub Box<RawValue>);

impl JobKind for Json {
    const NAME: &str = "JSON";
    type Output = Box<RawValue>;
}

impl Json {
    fn parse(text: String) -> Result<Self> {
        Ok(Json(RawValue::from_string(text)?))
    }
}

/// A job's kind and ID, and its task if that is known. Unlike a [`JobHandle`], this survives a fork.
type JobKey = (String, u64, Option<u64>);

fn ids(job: &JobHandle<Json>) -> (u64, u64) {
    (job.id(), job.task_id())
}

/// The kind, state and failure of the wanted jobs, as a JSON list.
fn select(queue: &moso_client::Queue, conditions: &str) -> Result<JobQuery> {
    let (kind, words, failure): (Option<String>, Option<Vec<String>>, Option<String>) =
        serde_json::from_str(conditions)?;
    let state =
        words.map(|words| StateSet::parse(&words)).transpose().map_err(|error| Failure::Invalid(error.to_string()))?;
    let query = kind.into_iter().fold(queue.jobs(), JobQuery::kind);
    Ok(failure.into_iter().fold(state.into_iter().fold(query, JobQuery::state), JobQuery::failure))
}

#[pyclass(frozen, module = "moso._native")]
pub struct Queue {
    client: Py<Client>,
    name: Arc<str>,
    /// It is kept, because concurrent calls on one queue share the attempt to create it.
    opened: PerProcess<Arc<OnceLock<moso_client::Queue>>>,
}

impl Queue {
    fn open(&self, py: Python<'_>) -> PyResult<impl Future<Output = Result<moso_client::Queue>> + Send + use<>> {
        let (client, name) = (self.client.get().connection(py)?, self.name.clone());
        let opened = self.opened.get_or_replace(py, |_| true, || Ok(Arc::default()))?;
        Ok(client.map_ok(move |client| opened.get_or_init(|| client.queue(name)).clone()))
    }

    fn job(
        &self,
        py: Python<'_>,
        job: JobKey,
    ) -> PyResult<impl Future<Output = Result<JobHandle<Json>>> + Send + use<>> {
        Ok(self.open(py)?.and_then(move |queue| async move {
            match job {
                (_, id, Some(task_id)) => Ok(queue.job_from_ids(id, task_id)),
                (kind, id, None) => Ok(queue.job_as(&kind, id).await?),
            }
        }))
    }

    fn query(
        &self,
        py: Python<'_>,
        conditions: String,
    ) -> PyResult<impl Future<Output = Result<JobQuery>> + Send + use<>> {
        Ok(self.open(py)?.and_then(|queue| async move { select(&queue, &conditions) }))
    }
}

#[pymethods]
impl Queue {
    #[new]
    fn new(client: Py<Client>, name: String) -> Self {
        Queue { client, name: name.into(), opened: PerProcess::new() }
    }

    fn enqueue(
        &self,
        py: Python<'_>,
        kind: String,
        payload: String,
        options: String,
        trace: Option<&TraceContext>,
    ) -> PyResult<Request> {
        let (queue, trace) = (self.open(py)?, trace.map(|trace| trace.0.clone()));
        Ok(Request::new(async move {
            let options: Options = serde_json::from_str(&options)?;
            let job = with_options!(queue.await?.enqueue_as(kind, Json::parse(payload)?), options);
            let job = options.start()?.into_iter().fold(job, |job, time| job.run_at(time));
            let job = trace.into_iter().fold(job, |job, trace| job.trace_context(trace));
            let job = options.unique_key.into_iter().fold(job, |job, key| job.unique_key(key));
            let job = options.unique_until_started.into_iter().fold(job, |job, key| job.unique_until_started(key));
            let job = job.await?;
            Ok((job.id(), job.task_id(), job.is_duplicate()))
        }))
    }

    fn enqueue_all(
        &self,
        py: Python<'_>,
        kind: String,
        payloads: Vec<String>,
        options: String,
        trace: Option<&TraceContext>,
    ) -> PyResult<Request> {
        let (queue, trace) = (self.open(py)?, trace.map(|trace| trace.0.clone()));
        Ok(Request::new(async move {
            let options: Options = serde_json::from_str(&options)?;
            let payloads = payloads.into_iter().map(Json::parse).collect::<Result<Vec<_>>>()?;
            let jobs = with_options!(queue.await?.enqueue_all_as(kind, payloads), options);
            let jobs = options.start()?.into_iter().fold(jobs, |jobs, time| jobs.run_at(time));
            let jobs = trace.into_iter().fold(jobs, |jobs, trace| jobs.trace_context(trace));
            let (enqueued, failure) = match jobs.await {
                Ok(enqueued) => (enqueued, None),
                Err(error) => {
                    let message = error.to_string();
                    (error.enqueued, Some((message, error.uncertain, Failure::from(error.error))))
                }
            };
            Ok((enqueued.iter().map(ids).collect::<Vec<_>>(), failure))
        }))
    }

    fn schedule(
        &self,
        py: Python<'_>,
        timing: String,
        kind: String,
        payload: String,
        options: String,
    ) -> PyResult<Request> {
        Ok(Request::new(self.open(py)?.and_then(|queue| async move {
            let options: Options = serde_json::from_str(&options)?;
            let schedule = queue.schedule_as(kind, read_timing(&timing)?, Json::parse(payload)?);
            let schedule = with_options!(schedule, options).await?;
            Ok(to_string(&schedule.info().await?)?)
        })))
    }

    fn schedules(&self, py: Python<'_>) -> PyResult<Request> {
        Ok(Request::new(self.open(py)?.and_then(|queue| async move { Ok(to_string(&queue.schedules().await?)?) })))
    }

    fn find(&self, py: Python<'_>, kind: String, key: String) -> PyResult<Request> {
        let find = |queue: moso_client::Queue| async move { Ok(queue.find_as(&kind, key).await?.as_ref().map(ids)) };
        Ok(Request::new(self.open(py)?.and_then(find)))
    }

    fn counts(&self, py: Python<'_>) -> PyResult<Request> {
        Ok(Request::new(self.open(py)?.and_then(|queue| async move { Ok(to_string(&queue.counts().await?)?) })))
    }

    fn task_id(&self, py: Python<'_>, job: JobKey) -> PyResult<Request> {
        Ok(Request::new(self.job(py, job)?.map_ok(|job| job.task_id())))
    }

    fn output(&self, py: Python<'_>, job: JobKey, seconds: Option<f64>) -> PyResult<Request> {
        let (first, second) = (self.job(py, job.clone())?, self.job(py, job)?);
        let waited = first.and_then(|job| async move { Ok(job.output().await?) });
        let if_ended = async move {
            let job = second.await.ok()?;
            if job.status().await.ok()?.state.has_ended() {
                Some(job.output().await.map_err(Failure::from))
            } else {
                None
            }
        };
        Ok(Request::new(async move {
            let output = match within(seconds, waited).await {
                // A short timeout passes before the cluster can say that the job has ended.
                None if seconds < Some(ANSWER_SECONDS) => within(Some(ANSWER_SECONDS), if_ended).await.flatten(),
                output => output,
            };
            Ok(output.transpose()?.map(|json| String::from(Box::<str>::from(json))))
        }))
    }

    fn status(&self, py: Python<'_>, job: JobKey) -> PyResult<Request> {
        Ok(Request::new(self.job(py, job)?.and_then(|job| async move { Ok(to_string(&job.status().await?)?) })))
    }

    fn cancel(&self, py: Python<'_>, job: JobKey) -> PyResult<Request> {
        Ok(Request::unit(self.job(py, job)?.and_then(|job| async move { Ok(job.cancel().await?) })))
    }

    fn retry(&self, py: Python<'_>, job: JobKey) -> PyResult<Request> {
        Ok(Request::new(self.job(py, job)?.and_then(|job| async move { Ok(job.retry().await?) })))
    }

    fn delete(&self, py: Python<'_>, job: JobKey, force: bool) -> PyResult<Request> {
        Ok(Request::unit(self.job(py, job)?.and_then(move |job| async move {
            Ok(if force { job.force_delete().await } else { job.delete().await }?)
        })))
    }

    fn payload(&self, py: Python<'_>, job: JobKey) -> PyResult<Request> {
        let read = |job: JobHandle<Json>| async move { Ok(job.payload().await?.map(|json| json.0.get().to_owned())) };
        Ok(Request::new(self.job(py, job)?.and_then(read)))
    }

    fn reschedule(&self, py: Python<'_>, job: JobKey, options: String) -> PyResult<Request> {
        Ok(Request::unit(self.job(py, job)?.and_then(|job| async move {
            let start = serde_json::from_str::<Options>(&options)?.start()?;
            let start = start.ok_or_else(|| Failure::Invalid("specify a datetime or a delay, not None".into()))?;
            Ok(job.reschedule(start).await?)
        })))
    }

    fn count_jobs(&self, py: Python<'_>, conditions: String) -> PyResult<Request> {
        Ok(Request::new(self.query(py, conditions)?.and_then(|jobs| async move { Ok(jobs.count().await?) })))
    }

    fn list_jobs(&self, py: Python<'_>, conditions: String) -> PyResult<Listing> {
        let jobs = self.query(py, conditions)?.map_ok(|jobs| jobs.list().map_err(Failure::from));
        Ok(Listing(Local::new(Arc::new(Mutex::new(stream::once(jobs).try_flatten().fuse().boxed())))))
    }

    fn failures(&self, py: Python<'_>, conditions: String) -> PyResult<Request> {
        let jobs = self.query(py, conditions)?;
        Ok(Request::new(jobs.and_then(|jobs| async move { Ok(to_string(&jobs.failures().await?)?) })))
    }

    fn retry_jobs(&self, py: Python<'_>, conditions: String) -> PyResult<Request> {
        let jobs = self.query(py, conditions)?;
        Ok(Request::new(jobs.and_then(|jobs| async move { Ok(to_string(&jobs.retry().await?)?) })))
    }

    fn cancel_jobs(&self, py: Python<'_>, conditions: String) -> PyResult<Request> {
        let jobs = self.query(py, conditions)?;
        Ok(Request::new(jobs.and_then(|jobs| async move { Ok(to_string(&jobs.cancel().await?)?) })))
    }

    fn delete_jobs(&self, py: Python<'_>, conditions: String, force: bool) -> PyResult<Request> {
        Ok(Request::new(self.query(py, conditions)?.and_then(move |jobs| async move {
            let changed = if force { jobs.force_delete().await } else { jobs.delete().await };
            Ok(to_string(&changed?)?)
        })))
    }
}

/// The jobs of a query, which are fetched as they are read.
#[pyclass(frozen, module = "moso._native")]
pub struct Listing(Local<Arc<Mutex<BoxStream<'static, Result<JobInfo>>>>>);

#[pymethods]
impl Listing {
    fn next(&self, limit: Option<usize>) -> PyResult<Request> {
        let jobs = self.0.get()?.clone();
        Ok(Request::new(async move {
            let (mut jobs, mut page) = (jobs.lock().await, Vec::new());
            while limit.is_none_or(|limit| page.len() < limit)
                && let Some(job) = jobs.try_next().await?
            {
                page.push(job);
            }
            Ok(to_string(&page)?)
        }))
    }
}
