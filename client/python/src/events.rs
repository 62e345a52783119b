//! What a worker has to tell Python, which takes it in batches: one wake-up then serves many short jobs.

use pyo3::prelude::*;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The numbers of jobs that a worker has run. It becomes a dictionary.
#[derive(IntoPyObject)]
pub struct Report {
    pub finished: u64,
    pub failed: u64,
}

/// The worker's slots limit its size.
pub struct Batch<J> {
    pub started: Vec<J>,
    /// The jobs and attempts that must stop.
    pub stopped: Vec<(u64, u32)>,
    pub end: Option<moso_client::Result<Report>>,
}

impl<J> Default for Batch<J> {
    fn default() -> Self {
        Batch { started: Vec::new(), stopped: Vec::new(), end: None }
    }
}

pub struct Events<J> {
    batch: Mutex<Batch<J>>,
    added: Notify,
}

impl<J> Default for Events<J> {
    fn default() -> Self {
        Events { batch: Mutex::default(), added: Notify::new() }
    }
}

impl<J> Events<J> {
    fn batch(&self) -> MutexGuard<'_, Batch<J>> {
        self.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, change: impl FnOnce(&mut Batch<J>)) {
        change(&mut self.batch());
        self.added.notify_waiters();
    }

    fn is_empty(&self) -> bool {
        let batch = self.batch();
        batch.started.is_empty() && batch.stopped.is_empty() && batch.end.is_none()
    }

    /// Waits until there is something to [take](Self::take). It takes nothing itself, so cancelling it loses nothing.
    pub async fn ready(&self) {
        loop {
            let added = self.added.notified();
            if !self.is_empty() {
                return;
            }
            added.await;
        }
    }

    pub fn take(&self) -> Batch<J> {
        std::mem::take(&mut *self.batch())
    }
}
