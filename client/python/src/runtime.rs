//! Runs futures for Python's threads: without the GIL, open to Ctrl-C, and in whichever process `fork` has left.

use crate::error::{Error, Result, bug};
use pyo3::prelude::*;
use std::process;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::task::AbortHandle;
use tracing_subscriber::EnvFilter;

/// How often a waiting thread lets Python handle signals.
const SIGNALS_EVERY: Duration = Duration::from_millis(50);

fn runtime(py: Python<'_>) -> PyResult<&'static Runtime> {
    static RUNTIME: PerProcess<&'static Runtime> = PerProcess::new();
    RUNTIME.get_or_replace(py, |_| true, start_runtime)
}

fn start_runtime() -> PyResult<&'static Runtime> {
    let filter = EnvFilter::try_from_env("MOSO_LOG").unwrap_or_else(|_| EnvFilter::new("warn"));
    // A child has its parent's.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .log_internal_errors(false)
        .with_writer(std::io::stderr)
        .try_init();
    // One thread keeps up with any Python. Work that blocks gets others.
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("moso").enable_all().build()?;
    Ok(Box::leak(Box::new(runtime)))
}

/// Ends a task when dropped.
pub struct Running(AbortHandle);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Starts a task that runs to its end, even if nobody waits for it.
pub fn spawn_detached(py: Python<'_>, work: impl Future<Output = ()> + Send + 'static) -> PyResult<()> {
    runtime(py)?.spawn(work);
    Ok(())
}

pub fn spawn(py: Python<'_>, work: impl Future<Output = ()> + Send + 'static) -> PyResult<Running> {
    Ok(Running(runtime(py)?.spawn(work).abort_handle()))
}

/// Nothing of `work` runs on the caller's thread, whose random numbers a forked child would repeat.
pub fn wait<T: Send + 'static>(py: Python<'_>, work: impl Future<Output = Result<T>> + Send + 'static) -> PyResult<T> {
    let (send, mut answer) = mpsc::sync_channel(1);
    let _running = spawn(py, async move { drop(send.send(work.await)) })?;
    loop {
        let received;
        (received, answer) = py.detach(move || (answer.recv_timeout(SIGNALS_EVERY), answer));
        match received {
            Ok(result) => return Ok(result?),
            Err(mpsc::RecvTimeoutError::Timeout) => py.check_signals()?,
            Err(mpsc::RecvTimeoutError::Disconnected) => return Err(bug()),
        }
    }
}

/// `None`: `seconds` have passed first.
pub async fn within<T>(seconds: Option<f64>, work: impl Future<Output = T>) -> Option<T> {
    let time = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok());
    match time.and_then(|time| Instant::now().checked_add(time)) {
        Some(deadline) => tokio::time::timeout_at(deadline.into(), work).await.ok(),
        None => Some(work.await),
    }
}

/// A value that needs the runtime of the process that has made it. A forked child neither uses nor drops it.
pub struct Local<T> {
    pid: u32,
    value: Option<T>,
}

impl<T> Local<T> {
    pub fn new(value: T) -> Self {
        Local { pid: process::id(), value: Some(value) }
    }

    pub fn get(&self) -> PyResult<&T> {
        self.own().ok_or_else(forked)
    }

    pub fn into_inner(mut self) -> PyResult<T> {
        self.value.take_if(|_| self.pid == process::id()).ok_or_else(forked)
    }

    fn own(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.pid == process::id())
    }
}

fn forked() -> PyErr {
    Error::new_err("this object cannot be used after a fork: create a new one in this process")
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.pid != process::id() {
            std::mem::forget(self.value.take());
        }
    }
}

/// A value that each process makes for itself. It is locked only with the GIL, so never during a fork.
pub struct PerProcess<T>(Mutex<Option<Local<T>>>);

impl<T: Clone> PerProcess<T> {
    pub const fn new() -> Self {
        PerProcess(Mutex::new(None))
    }

    /// Makes the value unless this process has one that is usable. Neither function may release the GIL.
    pub fn get_or_replace(
        &self,
        _gil: Python<'_>,
        is_usable: impl FnOnce(&&T) -> bool,
        make: impl FnOnce() -> PyResult<T>,
    ) -> PyResult<T> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = known.as_ref().and_then(Local::own).filter(is_usable) {
            return Ok(value.clone());
        }
        let value = make()?;
        *known = Some(Local::new(value.clone()));
        Ok(value)
    }
}
