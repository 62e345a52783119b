//! The switch that suspends a job's processes, and the time for which it has been on.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Clone, Default)]
pub struct Suspension(watch::Sender<State>);

#[derive(Default)]
struct State {
    since: Option<Instant>,
    earlier: Duration,
}

impl State {
    fn total(&self) -> Duration {
        self.earlier + self.since.map(|since| since.elapsed()).unwrap_or_default()
    }
}

impl Suspension {
    pub fn set(&self, is_on: bool) {
        if self.0.borrow().since.is_some() != is_on {
            self.0.send_modify(|state| *state = State { earlier: state.total(), since: is_on.then(Instant::now) });
        }
    }

    /// Waits until the switch is in this position.
    pub async fn until(&self, is_on: bool) {
        let _ = self.0.subscribe().wait_for(|state| state.since.is_some() == is_on).await;
    }

    /// The length of all suspensions so far.
    pub fn total(&self) -> Duration {
        self.0.borrow().total()
    }
}
