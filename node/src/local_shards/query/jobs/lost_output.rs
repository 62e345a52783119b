//! Reads the output that workers have sent for attempts that had already ended without a result.

use crate::local_shards::query::peeked::Peeked;
use moso_proto::{JobState, v1};
use moso_queue::Fault;
use moso_queue::records::rows::batch::Key;

/// How many attempts of a job are looked up. A view has no output for earlier ones either.
const ATTEMPTS_MAX: usize = 100;

impl Peeked {
    pub fn add_lost_output(&self, view: &mut v1::JobView) -> Result<(), Fault> {
        let job = view.job_id;
        let read = |attempt: u32| self.row(&Key::LostOutput { job, attempt }.bytes()).map(Option::unwrap_or_default);
        let is_unsuccessful = |state: &str| [JobState::Cancelled.name(), JobState::Failed.name()].contains(&state);
        if view.attempt > 0 && view.output.is_empty() && is_unsuccessful(&view.state) {
            view.output = read(view.attempt)?;
        }
        for attempt in view.attempts.iter_mut().rev().take(ATTEMPTS_MAX) {
            let is_in_view = attempt.number == view.attempt && !view.output.is_empty();
            if !is_in_view && attempt.output.is_empty() && is_unsuccessful(&attempt.state) {
                attempt.output = read(attempt.number)?;
            }
        }
        Ok(())
    }
}
