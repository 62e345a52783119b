//! Lets a request rerun the jobs that it has made stale before the leader does, so that its reply names them.

use super::RetryCall;
use std::collections::BTreeMap;

/// How long the leader waits for a request's next call, ms. After that, the request has probably ended.
const WAIT_MS: u64 = 2_000;

/// The steps that a leader leaves to a request, and until when. If this is lost, a reply may name too few jobs.
#[derive(Debug, Default)]
pub struct Precedence(BTreeMap<u64, u64>);

impl Precedence {
    /// Notes that a call has ended. `steps` are those of its task.
    pub fn note_call(&mut self, call: &RetryCall, steps: &[u64], now_ms: u64) {
        self.0.retain(|_, until_ms| now_ms < *until_ms);
        if call.remakes {
            self.0.remove(&call.task);
        } else if !call.dry_run {
            self.0.extend(steps.iter().map(|&step| (step, now_ms + WAIT_MS)));
        }
    }

    /// Whether the leader must not rerun the stale jobs of this step yet.
    pub fn is_left_to_request(&self, step: u64, now_ms: u64) -> bool {
        self.0.get(&step).is_some_and(|&until_ms| now_ms < until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_left_to_a_request_until_that_has_remade_it_or_is_overdue() {
        let mut precedence = Precedence::default();
        let left = |precedence: &Precedence, now_ms| [1, 5, 9].map(|step| precedence.is_left_to_request(step, now_ms));
        let change = RetryCall { task: 1, ..RetryCall::default() };
        precedence.note_call(&RetryCall { dry_run: true, ..change.clone() }, &[1, 5], 0);
        assert_eq!(left(&precedence, 0), [false; 3]);
        precedence.note_call(&change, &[1, 5], 0);
        assert_eq!(left(&precedence, 0), [true, true, false]);
        precedence.note_call(&RetryCall::remake(1), &[1, 5], 10);
        assert_eq!(left(&precedence, WAIT_MS - 1), [false, true, false]);
        assert_eq!(left(&precedence, WAIT_MS), [false; 3]);
    }
}
