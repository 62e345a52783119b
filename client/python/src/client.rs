//! A connection to a cluster. Requests and answers with many fields are JSON.

use crate::error::{Failure, Result};
use crate::request::Request;
use crate::runtime::{PerProcess, spawn_detached, wait, within};
use crate::{spec, tasks};
use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt as _, TryFutureExt as _, stream};
use moso_client::calls::NamedMap;
use moso_client::v1::{Data, JobSpec, TaskSpec};
use moso_client::{ClientOptions, Discovery, Secret, Submission};
use moso_overview::{names, terminal, waits};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use serde_json::to_string;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::SetOnce;

const DELETES_AT_ONCE: usize = 32;

/// One attempt to connect, whose result all concurrent callers share.
type Attempt = Arc<SetOnce<Result<moso_client::Client>>>;

#[pyclass(frozen, module = "moso._native")]
pub struct Client(Target);

enum Target {
    Cluster(Box<Discovery>, PerProcess<Attempt>),
    Recorder(moso_client::Client),
}

impl Client {
    pub fn recording(client: moso_client::Client) -> Self {
        Client(Target::Recorder(client))
    }

    /// Connects once in each process, and again after a failure.
    fn attempt(&self, py: Python<'_>) -> PyResult<Attempt> {
        let (discovery, latest) = match &self.0 {
            Target::Cluster(discovery, latest) => (discovery, latest),
            Target::Recorder(client) => return Ok(Arc::new(SetOnce::new_with(Some(Ok(client.clone()))))),
        };
        let start = || {
            let (discovery, attempt) = (discovery.clone(), Attempt::default());
            let own = attempt.clone();
            // A task of its own, so that cancelling the first caller does not affect the others.
            spawn_detached(py, async move {
                let _ = own.set(discovery.connect(ClientOptions::default()).await.map_err(Failure::from));
            })?;
            Ok(attempt)
        };
        latest.get_or_replace(py, |attempt| !matches!(attempt.get(), Some(Err(_))), start)
    }

    pub fn connection(
        &self,
        py: Python<'_>,
    ) -> PyResult<impl Future<Output = Result<moso_client::Client>> + Send + use<>> {
        let attempt = self.attempt(py)?;
        Ok(async move { attempt.wait().await.clone() })
    }

    /// Blocks unless the client is connected.
    pub fn get(&self, py: Python<'_>) -> PyResult<moso_client::Client> {
        match self.attempt(py)?.get() {
            Some(result) => Ok(result.clone()?),
            None => wait(py, self.connection(py)?),
        }
    }

    pub fn ask<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(moso_client::Client) -> F,
    ) -> PyResult<T> {
        wait(py, work(self.get(py)?))
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(
        addresses: Vec<String>,
        context: Option<String>,
        token: Option<String>,
        files: [Option<PathBuf>; 4],
    ) -> Self {
        let (mut found, [ca, token_file, cert, key]) = (Discovery::from_env(), files);
        // What is given replaces the variables that would contradict it.
        if !addresses.is_empty() || context.is_some() {
            (found.addresses, found.context) = (addresses, context);
        }
        if token.is_some() || token_file.is_some() || cert.is_some() || key.is_some() {
            (found.token, found.token_file, found.cert, found.key) = (token.map(Secret::new), token_file, cert, key);
        }
        found.ca = ca.or(found.ca);
        Client(Target::Cluster(Box::new(found), PerProcess::new()))
    }

    fn connect(&self, py: Python<'_>) -> PyResult<Request> {
        Ok(Request::new(self.connection(py)?.map_ok(|client| client.addresses())))
    }

    fn submit_command(&self, py: Python<'_>, options: String) -> PyResult<u64> {
        self.ask(py, |client| async move { tasks::submit(&client, &options).await })
    }

    fn submit_bodies(
        &self,
        py: Python<'_>,
        options: String,
        name: String,
        body_type: String,
        bodies: Vec<Vec<u8>>,
    ) -> PyResult<u64> {
        self.ask(py, |client| async move {
            let task = TaskSpec { name, body_type, ..spec::task(&client, &options).await? };
            let jobs = bodies.into_iter().map(|body| JobSpec { body: body.into(), ..JobSpec::default() });
            Ok(client.submit(Submission::new(task).jobs(jobs.collect())).await?.task_id)
        })
    }

    fn find(&self, py: Python<'_>, name: String) -> PyResult<u64> {
        self.ask(py, |client| async move { tasks::find(&client, &name).await })
    }

    fn task(&self, py: Python<'_>, id: u64) -> PyResult<String> {
        self.ask(py, |client| async move { Ok(to_string(&names::task(&client, id).await?)?) })
    }

    fn wait(&self, py: Python<'_>, id: u64, seconds: Option<f64>) -> PyResult<bool> {
        self.ask(py, |client| async move {
            within(seconds, tasks::until_ended(&client, id)).await.transpose().map(|end| end.is_some())
        })
    }

    fn progress(&self, py: Python<'_>, id: u64) -> PyResult<(u64, u64, String)> {
        self.ask(py, |client| async move { tasks::progress(&client, id).await })
    }

    fn jobs(&self, py: Python<'_>, id: u64, states: Vec<String>, cursor: String) -> PyResult<(String, String)> {
        self.ask(py, |client| async move { tasks::jobs(&client, id, states, cursor).await })
    }

    fn explain(&self, py: Python<'_>, job: u64) -> PyResult<(String, bool)> {
        self.ask(py, |client| async move {
            let explanation = client.explain(job).await?;
            Ok((terminal::line(&explanation.verdict), waits::has_no_place(&explanation)))
        })
    }

    fn retry(&self, py: Python<'_>, id: u64, jobs: Vec<u64>, finished: bool, changes: String) -> PyResult<(u64, bool)> {
        self.ask(py, |client| async move { crate::retry::retry(&client, id, jobs, finished, &changes).await })
    }

    #[pyo3(signature = (jobs, of_tasks, spares_running, downstream = false))]
    fn kill(
        &self,
        py: Python<'_>,
        jobs: Vec<u64>,
        of_tasks: Vec<u64>,
        spares_running: bool,
        downstream: bool,
    ) -> PyResult<(u64, bool)> {
        let mut kill = moso_actions::Kill::default();
        (kill.soft, kill.downstream) = (spares_running, downstream);
        self.ask(py, |client| async move { tasks::kill(&client, jobs, of_tasks, kill).await })
    }

    fn set_max_running(&self, py: Python<'_>, id: u64, limit: u32) -> PyResult<()> {
        self.ask(py, |client| async move { Ok(client.set_max_running(id, limit).await.map(drop)?) })
    }

    fn set_rank(&self, py: Python<'_>, id: u64, rank: i32) -> PyResult<()> {
        self.ask(py, |client| async move { Ok(client.set_rank(id, rank).await?) })
    }

    fn missing(&self, py: Python<'_>, id: u64) -> PyResult<String> {
        self.ask(py, |client| async move {
            let missing = moso_data::Missing::of(&client, &client.task(id).await?, usize::MAX).await?;
            Ok(serde_json::to_string(&missing.inputs)?)
        })
    }

    fn unwatch(&self, py: Python<'_>, id: u64) -> PyResult<()> {
        self.ask(py, |client| async move {
            moso_data::Extension::new(&client, id).unwatch().await?;
            Ok(())
        })
    }

    fn is_whole(&self, py: Python<'_>, id: u64) -> PyResult<(u64, u32, bool)> {
        self.ask(py, |client| async move {
            let task = client.task(id).await?;
            // The body is read after the task, and knows at least as many jobs.
            let call = NamedMap::body_of(&client, &task).await?;
            Ok(call.map_or((task.first_job_id, task.jobs, true), |call| (task.first_job_id, call.jobs, call.is_whole)))
        })
    }

    /// All at once, because each takes several round trips. An exception stands in the place of its file.
    fn read_files<'py>(&self, py: Python<'py>, files: Vec<String>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let all = self.ask(py, |client| async move {
            Ok(join_all(files.into_iter().map(|file| client.read_data(Data { file, ..Data::default() }))).await)
        })?;
        let for_python = |read: moso_client::Result<Bytes>| match read {
            Ok(bytes) => Ok(PyBytes::new(py, &bytes).into_any()),
            Err(error) => Failure::from(error).into_bound_py_any(py),
        };
        all.into_iter().map(for_python).collect()
    }

    fn delete_files(&self, py: Python<'_>, files: Vec<String>) -> PyResult<()> {
        self.ask(py, |client| async move {
            // If that fails, the cluster does it some days later.
            let delete = async |file: String| drop(client.delete_file(&file).await);
            stream::iter(files).for_each_concurrent(DELETES_AT_ONCE, delete).await;
            Ok(())
        })
    }

    fn history(
        &self,
        py: Python<'_>,
        by: Vec<String>,
        only: Vec<(String, String)>,
        since: String,
        folder: Option<PathBuf>,
    ) -> PyResult<String> {
        let client = if folder.is_none() { Some(self.get(py)?) } else { None };
        wait(py, async move { tasks::history(client, folder, (by, only, &since)).await })
    }
}
