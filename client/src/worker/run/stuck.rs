//! What a worker does about handlers that do not stop: it drains, and then ends with an error.

use super::Run;
use crate::worker::outcome::JobOutcome;
use std::time::Instant;

/// The worker's error code for a handler that did not stop.
const STUCK: i32 = 3;

impl Run {
    pub(super) fn watch_stuck(&mut self, now: Instant) {
        let limit = self.worker.stuck_after();
        for job in self.held.find_stuck(limit, now) {
            tracing::warn!(job, "the handler has not stopped within {limit:?}; taking no more jobs until it does");
            self.check_status(now);
        }
        if self.recalled_at.is_some() && !self.is_draining() {
            // The handlers have returned after all.
            (self.recalled_at, self.offers_more) = (None, true);
        }
        // Until the other jobs have ended the process cannot exit, so another attempt would overlap with a stuck one.
        let stuck = self.held.stuck();
        let Some(first) = stuck.keys().next().filter(|_| stuck.len() == self.held.len()) else { return };
        let others = if stuck.len() > 1 { format!(" (and those of {} more)", stuck.len() - 1) } else { String::new() };
        let message = format!(
            "the handler of job {first}{others} did not return within {limit:?} after it was told to stop; restart the \
             worker, and make the handler check for cancellation or raise `stop_timeout`"
        );
        tracing::error!("{message}");
        let stuck = stuck.clone();
        self.stuck = Some(message);
        for (job, attempt) in stuck {
            // The reason for the stop decides whether the job fails, is cancelled or returns to its queue.
            let text = format!("its handler did not stop within {limit:?}, so its worker has ended");
            self.on_done((job, attempt, JobOutcome::cancelled().error("worker", STUCK, text)), now);
        }
    }
}
