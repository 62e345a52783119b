//! Suspends and resumes a job's processes.

use super::family;
use super::group::Group;
use super::sandboxed::Sandboxed;
use moso_client::Stop;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long children wait for their parents to stop, and how often that is checked.
const PARENTS_FIRST: Duration = Duration::from_secs(1);
const CHECK_SOON: Duration = Duration::from_millis(10);
/// Maximum time between two checks that a suspended job is still stopped.
const CHECK_MAX: Duration = Duration::from_secs(5);
/// How many times resumed processes are checked.
const RESUMED_CHECKS: u32 = 20;

/// The switch that suspends a job, and the time for which it has been on.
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

    /// Keeps a job's processes stopped until the switch is off. If `stop` is ready first, they stay stopped.
    pub(super) async fn hold(
        &self,
        group: &Group<'_>,
        mut stop: impl Future<Output = Stop> + Unpin,
    ) -> Result<Resumed, Stop> {
        let (began, mut pids) = (Instant::now(), Vec::new());
        loop {
            // This is repeated, because a fork may have been in progress, and a batch system may send SIGCONT.
            let parents_first = began.elapsed() < PARENTS_FIRST;
            let mut stopped = group.suspend(parents_first);
            let is_stopping = parents_first && !stopped.is_empty();
            let pause = if is_stopping { CHECK_SOON } else { (began.elapsed() * 4).clamp(CHECK_SOON, CHECK_MAX) };
            stopped.retain(|pid| !pids.contains(pid));
            pids.extend(stopped);
            tokio::select! {
                biased;
                () = self.until(false) => break,
                why = &mut stop => return Err(why),
                () = tokio::time::sleep(pause) => {}
            }
        }
        family::resume(&pids);
        // If a sandbox's init process stops again, that is intended: see `sandbox_init`.
        let init = group.sandboxed.as_ref().and_then(Sandboxed::init);
        pids.retain(|pid| Some(*pid) != init);
        Ok(Resumed { pids, checks: RESUMED_CHECKS })
    }
}

/// Processes that were resumed lately. Launchers such as `script` stop themselves when they learn that their child was
/// stopped, which they do only now.
pub(super) struct Resumed {
    pids: Vec<i32>,
    checks: u32,
}

impl Resumed {
    /// Returns `None` if there is no process to check.
    pub fn new(pids: Vec<i32>) -> Option<Self> {
        (!pids.is_empty()).then_some(Resumed { pids, checks: RESUMED_CHECKS })
    }

    /// Resumes those that have stopped again. Returns `None` after the last check.
    pub fn check(self) -> Option<Self> {
        let is_stopped = |pid: &i32| family::stat(*pid).is_some_and(|stat| stat.state == 'T');
        family::resume(&self.pids.iter().copied().filter(is_stopped).collect::<Vec<_>>());
        Some(Resumed { checks: self.checks.checked_sub(1)?, ..self })
    }
}
