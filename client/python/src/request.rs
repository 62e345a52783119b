//! Calls that Python can either block on or await, so that each is bound only once.
//!
//! The runtime's threads never touch Python, which would be unsafe while the interpreter exits. They wake an event loop
//! through a socket, and the task that awaits a request converts its result.

use crate::error::{Result, bug};
use crate::events::Events;
use crate::runtime::{self, Local, Running};
use futures::future::BoxFuture;
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use std::os::fd::RawFd;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// A result that is ready to become a Python object.
type Reply = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Started = (Running, oneshot::Receiver<Result<Reply>>);

/// Nothing happens until `wait` or `start` is called.
#[pyclass(module = "moso._native")]
pub struct Request {
    /// The mutex only makes the class `Sync`.
    work: Mutex<Option<BoxFuture<'static, Result<Reply>>>>,
    started: Option<Local<Started>>,
    convert: Option<Py<PyAny>>,
}

impl Request {
    pub fn new<T>(work: impl Future<Output = Result<T>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let work = async move {
            let value = work.await?;
            Ok(Box::new(move |py: Python<'_>| value.into_py_any(py)) as Reply)
        };
        Request { work: Mutex::new(Some(Box::pin(work))), started: None, convert: None }
    }

    /// A request whose result is `None`. A `()` would become an empty tuple.
    pub fn unit(work: impl Future<Output = Result<()>> + Send + 'static) -> Self {
        Request::new(async move { work.await.map(|()| None::<bool>) })
    }

    fn take_work(&mut self) -> PyResult<BoxFuture<'static, Result<Reply>>> {
        self.work.get_mut().unwrap_or_else(PoisonError::into_inner).take().ok_or_else(bug)
    }

    fn deliver(&self, py: Python<'_>, reply: Reply) -> PyResult<Py<PyAny>> {
        let value = reply(py)?;
        match &self.convert {
            Some(convert) => convert.call1(py, (value,)),
            None => Ok(value),
        }
    }
}

#[pymethods]
impl Request {
    fn then(mut request: PyRefMut<'_, Self>, convert: Py<PyAny>) -> PyRefMut<'_, Self> {
        request.convert = Some(convert);
        request
    }

    fn wait(&mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let reply = runtime::wait(py, self.take_work()?)?;
        self.deliver(py, reply)
    }

    fn start(&mut self, py: Python<'_>, inbox: &Inbox, key: u64) -> PyResult<()> {
        let (work, notice) = (self.take_work()?, Notice(inbox.0.clone(), key));
        let (send, reply) = oneshot::channel();
        let running = runtime::spawn(py, async move {
            let _notice = notice;
            drop(send.send(work.await));
        })?;
        self.started = Some(Local::new((running, reply)));
        Ok(())
    }

    fn result(&mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let (_, mut reply) = self.started.take().ok_or_else(bug)?.into_inner()?;
        self.deliver(py, reply.try_recv().map_err(|_| bug())??)
    }

    fn cancel(&mut self) {
        self.started = None;
    }
}

/// Posts a request's key when it is dropped, so that a panic wakes the caller too.
struct Notice(Arc<Events<u64>>, u64);

impl Drop for Notice {
    fn drop(&mut self) {
        self.0.add(self.1);
    }
}

/// Tells one event loop which of its requests have ended.
#[pyclass(frozen, module = "moso._native")]
pub struct Inbox(Arc<Events<u64>>);

#[pymethods]
impl Inbox {
    #[new]
    fn new() -> PyResult<Self> {
        Ok(Inbox(Arc::new(Events::new()?)))
    }

    fn fileno(&self) -> RawFd {
        self.0.fileno()
    }

    fn take(&self) -> PyResult<Vec<u64>> {
        Ok(self.0.take()?)
    }
}
