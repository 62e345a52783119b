//! Until when a lease is known to be valid, shared between the worker's main loop and the job's handler.
//!
//! This is a time and not a flag, because after the process was stopped, a handler may run before the main loop does.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

#[derive(Debug)]
pub(crate) struct Confirmation {
    /// Three quarters of the lease. The last quarter is for the job to stop before another worker may start it.
    lasts: Duration,
    until: Mutex<Instant>,
    pub renewed: Notify,
}

impl Confirmation {
    pub fn new(ttl: Duration, granted: Instant) -> Self {
        let lasts = ttl * 3 / 4;
        Confirmation { lasts, until: Mutex::new(granted + lasts), renewed: Notify::new() }
    }

    pub fn until(&self) -> Instant {
        *self.until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn at(&self) -> Instant {
        self.until() - self.lasts
    }

    /// Notes the answer to a heartbeat that was `sent` at this time.
    pub fn renew(&self, sent: Instant) {
        let until = self.until().max(sent + self.lasts);
        *self.until.lock().unwrap_or_else(PoisonError::into_inner) = until;
        self.renewed.notify_waiters();
    }
}
