//! The thread on which all workers of a process talk to their clusters, so that no handler can hold up a heartbeat.

use crate::error::{Error, Result};
use moso_proto::Code;
use std::sync::{Mutex, PoisonError};
use tokio::runtime::{Builder, Handle, Runtime};

/// Returns the thread's runtime, which is started by the first call.
pub(super) fn shared() -> Result<Handle> {
    // The process id is kept because the child of a fork inherits this value, but not the thread.
    static RUNTIME: Mutex<Option<(u32, &'static Runtime)>> = Mutex::new(None);
    let (mut known, pid) = (RUNTIME.lock().unwrap_or_else(PoisonError::into_inner), std::process::id());
    if let Some((_, runtime)) = known.filter(|(owner, _)| *owner == pid) {
        return Ok(runtime.handle().clone());
    }
    let built = Builder::new_multi_thread().worker_threads(1).thread_name("moso-heartbeats").enable_all().build();
    let runtime = built.map_err(|error| Error::Unavailable {
        code: Code::Busy,
        message: format!("cannot start the worker's heartbeat thread: {error}"),
        retry_after: None,
    })?;
    Ok(known.insert((pid, Box::leak(Box::new(runtime)))).1.handle().clone())
}
