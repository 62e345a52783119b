//! Lets a request rerun the jobs that it has made stale before the leader does, so that its reply names them.

use super::{Amendment, RetryCall, RetryReply};
use moso_proto::JobState;
use std::collections::BTreeMap;

/// How long the leader waits for a request's next call, ms. After that, the request has probably ended.
const WAIT_MS: u64 = 2_000;

/// The steps that a leader leaves to a request, and until when. If this is lost, a reply may name too few jobs.
#[derive(Debug, Default)]
pub struct Precedence(BTreeMap<u64, u64>);

impl RetryCall {
    /// Whether this call can make jobs stale.
    pub fn outdates(&self, amendment: Option<&Amendment>) -> bool {
        let revises = amendment.is_some_and(|amendment| amendment.amend.revision.is_some());
        !self.dry_run && (revises || self.states.contains(&JobState::Finished) || !self.finished.is_empty())
    }
}

impl Precedence {
    /// Whether a call must do nothing, because a request is about to rerun its jobs.
    pub fn holds_back(&self, call: &RetryCall, now_ms: u64) -> bool {
        call.yields && self.0.get(&call.task).is_some_and(|&until_ms| now_ms < until_ms)
    }

    /// Notes that a call has ended. `outdated` are the steps in which it may have made jobs stale.
    pub fn note_call(&mut self, call: &RetryCall, reply: &RetryReply, outdated: &[u64], now_ms: u64) {
        self.0.retain(|_, until_ms| now_ms < *until_ms);
        self.0.extend(outdated.iter().map(|&step| (step, now_ms + WAIT_MS)));
        if call.remakes && !call.yields {
            match reply.next {
                Some(_) => self.0.insert(call.task, now_ms + WAIT_MS),
                None => self.0.remove(&call.task),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_left_to_a_request_until_that_has_remade_it_or_is_overdue() {
        let (mut precedence, last) = (Precedence::default(), RetryReply::default());
        let held = |precedence: &Precedence, now_ms| {
            [1, 5, 9].map(|step| precedence.holds_back(&RetryCall { yields: true, ..RetryCall::remake(step) }, now_ms))
        };
        precedence.note_call(&RetryCall::default(), &last, &[1, 5], 0);
        assert_eq!(held(&precedence, 0), [true, true, false]);
        assert!(!precedence.holds_back(&RetryCall::remake(1), 0), "the request's own call runs");
        precedence.note_call(&RetryCall::remake(1), &RetryReply { next: Some(7), ..last.clone() }, &[], 10);
        assert_eq!(held(&precedence, WAIT_MS), [true, false, false]);
        precedence.note_call(&RetryCall::remake(1), &last, &[], WAIT_MS);
        assert_eq!(held(&precedence, WAIT_MS), [false; 3]);
    }

    #[test]
    fn retries_of_failed_jobs_and_dry_runs_do_not_delay_the_leader() {
        let of = |state, dry_run| RetryCall { states: vec![state], dry_run, ..RetryCall::default() }.outdates(None);
        assert!(of(JobState::Finished, false) && !of(JobState::Finished, true) && !of(JobState::Failed, false));
    }
}
