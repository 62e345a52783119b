//! Makes sure that no long-running task or thread of a node dies unnoticed.
//!
//! A node cannot serve without its [essential](essential()) tasks, so it ends with them and the other nodes take over. All
//! others are [restarted](Supervisor). That includes every task that works on users' data: if some input made it panic on
//! each leader in turn, ending the process would stop the whole cluster.

mod essential;
mod restart;

pub use essential::{EssentialThread, essential, essential_until};
pub use restart::{FailingTasks, Supervisor};

use futures::FutureExt as _;
use std::panic::{AssertUnwindSafe, resume_unwind};
use tokio::sync::watch;
use tokio::task::JoinError;

/// Passes a child task's panic on to the caller, and so to its supervisor. `None`: the child was cancelled.
pub fn propagate_panic<T>(joined: Result<T, JoinError>) -> Option<T> {
    match joined.map_err(JoinError::try_into_panic) {
        Ok(value) => Some(value),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_)) => None,
    }
}

/// The condition under which a task may end that waits for `stopping`: that is true, or its sender is gone.
pub fn is_told_to_stop(stopping: &watch::Receiver<bool>) -> impl Fn() -> bool + Clone + use<> {
    let stopping = stopping.clone();
    move || *stopping.borrow() || stopping.has_changed().is_err()
}

/// Runs a task, and describes its failure. `None`: it returned at a time when `may_end` allows that.
async fn failure_of(task: impl Future<Output = ()>, may_end: impl FnOnce() -> bool) -> Option<String> {
    match AssertUnwindSafe(task).catch_unwind().await {
        Ok(()) => (!may_end()).then(|| "returned unexpectedly".to_owned()),
        Err(panic) => {
            let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            Some(format!("panicked with {:?}", message.unwrap_or_default()))
        }
    }
}
