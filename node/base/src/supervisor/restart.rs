//! Tasks that are restarted after a failure, with exponential backoff.

use super::failure_of;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A restarted task counts as failing until it has run this long, so that one that keeps failing never looks healthy.
const RECOVERED_AFTER: Duration = Duration::from_secs(120);

/// The names of the tasks that have failed and not yet recovered.
#[derive(Clone, Default)]
pub struct FailingTasks(Arc<Mutex<BTreeSet<&'static str>>>);

impl FailingTasks {
    pub fn names(&self) -> Vec<String> {
        self.0.lock().iter().map(|name| (*name).to_owned()).collect()
    }

    fn set(&self, name: &'static str, is_failing: bool) {
        metrics::gauge!("moso_background_task_failing", "task" => name).set(u8::from(is_failing));
        let mut names = self.0.lock();
        if is_failing {
            names.insert(name);
        } else {
            names.remove(name);
        }
    }

    /// Runs the task that `start` returns, and a new one after each failure, until one returns while `may_end` is true.
    pub async fn restart_until<F: Future<Output = ()>>(
        self,
        name: &'static str,
        mut start: impl FnMut() -> F,
        may_end: impl Fn() -> bool,
    ) {
        let mut backoff = BACKOFF_MIN;
        self.set(name, false);
        loop {
            let mut run = pin!(failure_of(start(), &may_end));
            let ended = match timeout(RECOVERED_AFTER, &mut run).await {
                Ok(ended) => ended,
                Err(_) => {
                    self.set(name, false);
                    backoff = BACKOFF_MIN;
                    run.await
                }
            };
            let Some(failure) = ended else { return };
            self.set(name, true);
            tracing::error!("the background task {name:?} {failure}; restarting it in {backoff:?}");
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }
}

/// Owns background tasks that never end by themselves. Dropping it cancels them.
pub struct Supervisor {
    tasks: JoinSet<()>,
    failing: FailingTasks,
}

impl Supervisor {
    pub fn new(failing: FailingTasks) -> Self {
        Supervisor { tasks: JoinSet::new(), failing }
    }

    /// Spawns a task whose failure ends the process.
    pub fn essential(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(super::essential(name, task));
    }

    /// Spawns `start` with a copy of `state`, and does so again whenever the task returns or panics.
    pub fn restarting<S, F>(&mut self, name: &'static str, state: &S, start: impl Fn(S) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let state = state.clone();
        self.tasks.spawn(self.failing.clone().restart_until(name, move || start(state.clone()), || false));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::propagate_panic;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_task_restarts_with_backoff_and_is_failing_until_it_has_recovered() {
        let (failing, starts, began) = (FailingTasks::default(), Arc::new(Mutex::new(Vec::new())), Instant::now());
        let mut supervisor = Supervisor::new(failing.clone());
        supervisor.restarting("history", &starts, move |starts| async move {
            starts.lock().push(began.elapsed().as_secs());
            let run = starts.lock().len();
            match run {
                1 => panic!("in the task"),
                2 => _ = propagate_panic::<()>(tokio::spawn(async { panic!("in its child") }).await),
                3..=8 => return,
                9 => return sleep(Duration::from_secs(1_000)).await,
                _ => {}
            }
            std::future::pending().await
        });
        sleep(Duration::from_secs(300)).await;
        assert_eq!(failing.names(), ["history"]);
        sleep(Duration::from_secs(10)).await;
        assert!(failing.names().is_empty());
        sleep(Duration::from_secs(880)).await;
        assert_eq!(*starts.lock(), [0, 1, 3, 7, 15, 31, 63, 123, 183, 1_184]);
        assert_eq!(failing.names(), ["history"]);
    }

    #[tokio::test]
    async fn a_task_that_may_end_has_not_failed() {
        let failing = FailingTasks::default();
        failing.clone().restart_until("history", || async {}, || true).await;
        assert!(failing.names().is_empty());
    }
}
