//! Tells a job's handler to stop. Every job has a signal, so this is much smaller than a `watch` channel.

use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// Why a job must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It was killed gently: it should end soon, and may save its work.
    SoftKilled,
    /// It was killed, its task has ended, or it has [timed out](crate::Job::is_timed_out).
    Killed,
    /// The lease was lost. The job may be running elsewhere, and its result will not be sent.
    Lost,
    /// No heartbeat was acknowledged for three quarters of the lease and any
    /// [grace period](crate::Worker::outage_grace), so the job may run elsewhere.
    Fenced,
    /// The worker is shutting down.
    Shutdown,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct State {
    pub stop: Option<Stop>,
    pub is_timed_out: bool,
    /// The attempt has ended or the worker was dropped, so nobody sends heartbeats.
    pub is_closed: bool,
}

impl State {
    /// Why the job must stop without delay, if it must.
    pub fn at_once(self) -> Option<Stop> {
        self.stop.filter(|stop| *stop != Stop::SoftKilled).or(self.is_closed.then_some(Stop::Shutdown))
    }

    /// Only a soft kill can be followed by another reason, and any reason by the loss of the lease, because then no
    /// result may be sent.
    fn raise(&mut self, stop: Stop) -> bool {
        let is_new = match self.stop {
            None | Some(Stop::SoftKilled) => self.stop != Some(stop),
            Some(Stop::Lost) => false,
            Some(_) => stop == Stop::Lost,
        };
        if is_new {
            self.stop = Some(stop);
        }
        is_new
    }
}

#[derive(Debug, Default)]
pub(crate) struct Signal {
    state: Mutex<State>,
    changed: Notify,
}

impl Signal {
    pub fn state(&self) -> State {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn wait_for<T>(&self, check: impl Fn(State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = check(self.state()) {
                return found;
            }
            changed.await;
        }
    }
}

/// The worker's end of a signal, which closes the signal when it is dropped.
#[derive(Default)]
pub(crate) struct Sender(Arc<Signal>);

impl Sender {
    pub fn subscribe(&self) -> Arc<Signal> {
        self.0.clone()
    }

    pub fn state(&self) -> State {
        self.0.state()
    }

    /// Returns whether this reason is news to the job.
    pub fn send(&self, stop: Stop) -> bool {
        self.update(|state| state.raise(stop))
    }

    /// Has no effect on a job that must already stop at once.
    pub fn time_out(&self) {
        self.update(|state| state.is_timed_out |= state.raise(Stop::Killed));
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.0.state.lock().unwrap_or_else(PoisonError::into_inner));
        self.0.changed.notify_waiters();
        result
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        // Usually the job has ended, and nobody listens any more.
        if Arc::strong_count(&self.0) > 1 {
            self.update(|state| state.is_closed = true);
        }
    }
}
