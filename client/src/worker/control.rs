//! Stopping a worker from outside.

use std::sync::Arc;
use tokio::sync::watch;

/// Commands from a [`WorkerHandle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Control {
    Run,
    /// The worker drains because it is idle or the cluster asked it to, so its shutdown timeout does not apply.
    Retire,
    Drain,
    Abort,
    Evict,
}

/// Stops a running [`Worker`](crate::Worker).
#[derive(Clone, Debug)]
pub struct WorkerHandle {
    pub(super) control: Arc<watch::Sender<Control>>,
}

impl WorkerHandle {
    /// Stops leasing jobs. [`Worker::run`](crate::Worker::run) returns once the running ones have ended and their
    /// results are recorded. A [shutdown timeout](crate::Worker::shutdown_timeout) limits the wait.
    pub fn drain(&self) {
        self.raise(Control::Drain);
    }

    /// Does the same as [`drain`](Self::drain), and also tells every job to stop with
    /// [`Stop::Shutdown`](crate::Stop::Shutdown). Jobs that return [`cancelled`](crate::JobOutcome::cancelled) or
    /// [`released`](crate::JobOutcome::released) go to another worker.
    pub fn abort(&self) {
        self.raise(Control::Abort);
    }

    /// Like [`abort`](Self::abort), when a batch system is about to kill this process. It also returns the jobs whose
    /// outcome is still [withheld](crate::JobOutcome::unless_evicted_within).
    pub fn evict(&self) {
        self.raise(Control::Evict);
    }

    /// Waits until the worker is told to stop.
    pub(crate) async fn stopping(&self) {
        // This handle keeps the channel open.
        let _ = self.control.subscribe().wait_for(|control| *control != Control::Run).await;
    }

    pub(super) fn raise(&self, to: Control) {
        self.control.send_if_modified(|now| {
            let is_new = *now < to;
            *now = to.max(*now);
            is_new
        });
    }
}
