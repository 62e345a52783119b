//! The workers of a run, in their child processes.

use super::host::{Host, Setup, WORKERS_MAX};
use crate::driver::run::Run;
use std::sync::Arc;
use std::time::Instant;

pub struct Workers {
    run: Arc<Run>,
    /// The workers that `starve` kills. They have the last process to themselves.
    doomed: Setup,
    pub hosts: Vec<Arc<Host>>,
}

impl Workers {
    pub fn start(run: &Arc<Run>, all: Setup, doomed: u32) -> Workers {
        let lasting = all.numbers.end - doomed;
        let ranges = (0..lasting).step_by(WORKERS_MAX as usize).map(|first| first..lasting.min(first + WORKERS_MAX));
        let ranges = ranges.chain(std::iter::once(lasting..all.numbers.end)).filter(|numbers| !numbers.is_empty());
        let hosts = ranges.map(|numbers| Host::start(run, Setup { numbers, ..all.clone() })).collect();
        Workers { run: run.clone(), doomed: Setup { numbers: lasting..all.numbers.end, ..all }, hosts }
    }

    /// Returns their number.
    pub fn kill_doomed(&mut self) -> usize {
        self.hosts.pop().inspect(|host| host.kill());
        self.doomed.numbers.len()
    }

    pub fn replace_doomed(&mut self) {
        self.hosts.push(Host::start(&self.run, self.doomed.clone()));
    }

    /// Waits until a heartbeat has confirmed the lease of every running job anew.
    pub async fn await_confirmation(&self) -> bool {
        let since = Instant::now();
        self.hosts.iter().for_each(|host| *host.confirmed.lock() = Some((since, 0)));
        let confirmed = || self.hosts.iter().flat_map(|host| *host.confirmed.lock()).map(|it| it.1).sum();
        let is_done = self.run.count_down(self.run.patience, |tally| tally.live.saturating_sub(confirmed())).await;
        self.hosts.iter().for_each(|host| *host.confirmed.lock() = None);
        is_done
    }
}
