//! Submissions while the nodes' clocks run fast.
//!
//! A submission's ID must be within an hour of its shard's time, which may be only five clock steps. A node or a call
//! can lag by more on a busy machine, so the clocks wait for old submissions, and submissions wait for late clocks.

use crate::harness::load::Load;
use crate::harness::run::Run;
use anyhow::Result;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A node that has not followed its clock after this long is not merely slow.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Counts the steps of the clocks. A submission holds a reference to the step in which it began.
#[derive(Default)]
pub(super) struct Steps {
    current: Arc<u32>,
    previous: Weak<u32>,
}

impl Steps {
    /// Begins a step and returns its number, unless a submission from before the current step is still in progress.
    pub fn advance(&mut self) -> Option<u32> {
        if self.previous.strong_count() > 0 {
            return None;
        }
        self.previous = Arc::downgrade(&self.current);
        self.current = Arc::new(*self.current + 1);
        Some(*self.current)
    }
}

pub(super) async fn submit_all(run: Arc<Run>, load: Arc<Load>, steps: Arc<Mutex<Steps>>) -> Result<()> {
    while let Some(due) = load.take(&run).await {
        if run.is_stopped() {
            break;
        }
        let _step = Arc::clone(&steps.lock().current);
        let (jobs, started) = (load.submission(run.number, due.batch, due.at_us), Instant::now());
        while let Err(error) = run.submit(jobs.clone(), due.at_us).await {
            // This refusal has no code of its own.
            if !format!("{error:#}").contains("in the future") || started.elapsed() > RETRY_TIMEOUT {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        due.acknowledged(&run);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clocks_wait_for_a_slow_submission() {
        let mut steps = Steps::default();
        let slow = Arc::clone(&steps.current);
        assert_eq!([steps.advance(), steps.advance()], [Some(1), None]);
        drop(slow);
        assert_eq!([steps.advance(), steps.advance()], [Some(2), Some(3)]);
    }
}
