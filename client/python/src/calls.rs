//! Submits calls of functions, and follows their jobs.

use crate::client::Client;
use crate::error::Result;
use crate::runtime::{Local, wait, within};
use crate::spec;
use bytes::Bytes;
use moso_client::calls;
use moso_client::v1::{JobEnd, TaskSpec};
use moso_proto::JobState;
use moso_proto::call::PYTHON;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};

type Shared<T> = Local<Arc<Mutex<T>>>;
/// A job, its value or the name of the value's file, and if it has none its state and the reason.
type End<'py> = (u64, Option<Bound<'py, PyAny>>, Option<(String, String)>);
/// A task, its first job and the one after its last, and the files with arguments by job.
type Sent = (u64, u64, u64, Vec<(u64, String)>);
/// A named map's task, its jobs like those of [`Sent`], their digest, and whether they are all.
type State = (Option<u64>, u64, u64, Vec<u8>, bool);
/// `None` ends the wait.
type Added = Option<Range<u64>>;

fn shared<T>(value: T) -> Shared<T> {
    Local::new(Arc::new(Mutex::new(value)))
}

fn copied(bytes: &Bound<'_, PyBytes>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_bytes())
}

fn for_python(py: Python<'_>, ends: Vec<JobEnd>) -> PyResult<Vec<End<'_>>> {
    let one = |JobEnd { job_id, state, reason, errors, value, .. }: JobEnd| match value {
        Some(value) if value.file.is_empty() => Ok((job_id, Some(PyBytes::new(py, &value.bytes).into_any()), None)),
        Some(value) => Ok((job_id, Some(value.file.into_pyobject(py)?.into_any()), None)),
        None if state == JobState::Finished.name() => Ok((job_id, None, None)),
        None => {
            let mut parts: Vec<String> = errors.into_iter().map(|error| error.text).collect();
            parts.extend(
                Some(reason)
                    .filter(|reason| !reason.is_empty() && (state != JobState::Failed.name() || parts.is_empty())),
            );
            Ok((job_id, None, Some((state, parts.join("; ")))))
        }
    };
    ends.into_iter().map(one).collect()
}

async fn spec_of_calls(client: &moso_client::Client, options: &str) -> Result<TaskSpec> {
    Ok(TaskSpec { body_type: PYTHON.into(), ..spec::task(client, options).await? })
}

#[pyclass(frozen, module = "moso._native")]
pub struct Calls(Shared<calls::Calls>);

#[pymethods]
impl Calls {
    #[new]
    fn new(py: Python<'_>, client: &Client, options: String) -> PyResult<Self> {
        let made = client
            .ask(py, |client| async move { Ok(calls::Calls::new(&client, spec_of_calls(&client, &options).await?)) });
        made.map(|calls| Calls(shared(calls)))
    }

    fn submit(
        &self,
        py: Python<'_>,
        name: String,
        function: Bound<'_, PyBytes>,
        arguments: Vec<Bound<'_, PyBytes>>,
    ) -> PyResult<Sent> {
        let function = copied(&function);
        self.submit_all(py, name, arguments.iter().map(|own| (function.clone(), copied(own))).collect())
    }

    fn submit_each(
        &self,
        py: Python<'_>,
        name: String,
        calls: Vec<(Bound<'_, PyBytes>, Bound<'_, PyBytes>)>,
    ) -> PyResult<Sent> {
        let mut last = Bytes::new();
        let copy = |(function, arguments): &(Bound<'_, PyBytes>, Bound<'_, PyBytes>)| {
            if last != function.as_bytes() {
                last = copied(function);
            }
            (last.clone(), copied(arguments))
        };
        self.submit_all(py, name, calls.iter().map(copy).collect())
    }
}

impl Calls {
    fn submit_all(&self, py: Python<'_>, name: String, all: Vec<(Bytes, Bytes)>) -> PyResult<Sent> {
        let calls = self.0.get()?.clone();
        let sent = wait(py, async move { Ok(calls.lock().await.submit(&name, &all).await?) })?;
        Ok((sent.task, sent.jobs.start, sent.jobs.end, sent.files))
    }
}

#[pyclass(frozen, module = "moso._native")]
pub struct NamedMap(Shared<calls::NamedMap>);

#[pymethods]
impl NamedMap {
    #[new]
    fn new(
        py: Python<'_>,
        client: &Client,
        options: String,
        name: String,
        function: Vec<u8>,
        grows_to: u32,
    ) -> PyResult<Self> {
        let opened = client.ask(py, |client| async move {
            let spec = TaskSpec { name, ..spec_of_calls(&client, &options).await? };
            Ok(calls::NamedMap::open(&client, spec, function.into(), grows_to).await?)
        });
        opened.map(|map| NamedMap(shared(map)))
    }

    fn state(&self, py: Python<'_>) -> PyResult<State> {
        let map = self.0.get()?.clone();
        wait(py, async move {
            let map = map.lock().await;
            Ok((map.task(), map.jobs().start, map.jobs().end, map.digest().0.to_vec(), map.digest().1))
        })
    }

    fn extend(
        &self,
        py: Python<'_>,
        arguments: Vec<Bound<'_, PyBytes>>,
        digest: Vec<u8>,
        is_whole: bool,
    ) -> PyResult<(u64, u64)> {
        let (map, arguments) = (self.0.get()?.clone(), arguments.iter().map(copied).collect());
        let jobs = wait(py, async move { Ok(map.lock().await.extend(arguments, digest.into(), is_whole).await?) })?;
        Ok((jobs.start, jobs.end))
    }
}

#[pyclass(frozen, module = "moso._native")]
pub struct InOrder(Shared<calls::InOrder>);

#[pymethods]
impl InOrder {
    #[new]
    fn new(py: Python<'_>, client: &Client) -> PyResult<Self> {
        Ok(InOrder(shared(calls::InOrder::new(&client.get(py)?))))
    }

    fn add(&self, py: Python<'_>, first: u64, end: u64) -> PyResult<()> {
        let jobs = self.0.get()?.clone();
        wait(py, async move {
            jobs.lock().await.add(first..end);
            Ok(())
        })
    }

    fn next<'py>(&self, py: Python<'py>, seconds: Option<f64>) -> PyResult<Vec<End<'py>>> {
        let jobs = self.0.get()?.clone();
        let ends = wait(py, async move { Ok(within(seconds, jobs.lock().await.next()).await.transpose()?) })?;
        for_python(py, ends.unwrap_or_default())
    }
}

/// One thread adds jobs while another waits.
#[pyclass(frozen, module = "moso._native")]
pub struct Ends {
    add: Local<mpsc::UnboundedSender<Added>>,
    jobs: Shared<(calls::Ends, mpsc::UnboundedReceiver<Added>)>,
}

#[pymethods]
impl Ends {
    #[new]
    fn new(py: Python<'_>, client: &Client) -> PyResult<Self> {
        let (add, added) = mpsc::unbounded_channel();
        Ok(Ends { add: Local::new(add), jobs: shared((calls::Ends::new(&client.get(py)?), added)) })
    }

    fn add(&self, first: u64, end: u64) -> PyResult<()> {
        self.add.get().map(|add| add.send(Some(first..end)).expect("this has the receiver too"))
    }

    fn wake(&self) -> PyResult<()> {
        self.add.get().map(|add| add.send(None).expect("this has the receiver too"))
    }

    fn next<'py>(&self, py: Python<'py>, seconds: Option<f64>) -> PyResult<Vec<End<'py>>> {
        let shared = self.jobs.get()?.clone();
        let next = async move {
            let (jobs, added) = &mut *shared.lock().await;
            loop {
                tokio::select! {
                    biased;
                    more = added.recv() => match more.flatten() {
                        Some(more) => jobs.add(more),
                        None => return Ok(Vec::new()),
                    },
                    ends = jobs.next(), if !jobs.is_empty() => return ends,
                }
            }
        };
        for_python(py, wait(py, async move { Ok(within(seconds, next).await.transpose()?) })?.unwrap_or_default())
    }
}
