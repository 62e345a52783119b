//! The results that workers have sent, and that await their answer.

use anyhow::{Result, ensure};
use moso_client::v1::Refusal;
use std::collections::HashMap;
use std::time::Duration;

#[derive(Clone, Copy, Default)]
pub struct Sent {
    pub attempt: u32,
    /// No other attempt will follow.
    pub is_last: bool,
    /// When the job's submission was due, if its latencies count.
    pub due: Option<Duration>,
    pub ended: Duration,
}

/// The latest result of each job, by its ID.
pub type Reported = HashMap<u64, Sent>;

/// Fails if the cluster had to accept the result. A worker repeats a result whose answer was lost, and the cluster
/// rightly refuses that if the job has been retried meanwhile.
pub fn judge_refusal(reported: &mut Reported, Refusal { job_id, attempt, code, message }: &Refusal) -> Result<()> {
    if reported.get(job_id).is_some_and(|sent| sent.attempt == *attempt) {
        let is_last = reported.remove(job_id).is_some_and(|sent| sent.is_last);
        ensure!(!is_last, "the last result of job {job_id}, attempt {attempt}, was refused as {code}: {message}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_result_that_another_attempt_follows_may_be_refused() {
        let refuse = |attempt, is_last| {
            let mut reported = Reported::from([(7, Sent { attempt: 2, is_last, ..Sent::default() })]);
            let verdict = judge_refusal(&mut reported, &Refusal { job_id: 7, attempt, ..Refusal::default() });
            (verdict.is_ok(), reported.len())
        };
        assert_eq!(refuse(2, true), (false, 0));
        assert_eq!(refuse(2, false), (true, 0));
        assert_eq!(refuse(1, true), (true, 1), "the second attempt still awaits its answer");
    }
}
