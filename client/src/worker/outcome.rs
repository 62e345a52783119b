//! How a job ended.

use crate::limits::{ERROR_TEXT_BYTES_MAX, ERRORS_MAX, OUTPUT_BYTES_MAX};
use bytes::Bytes;
use moso_proto::pilot::error::{NOT_RUN, WALL_TIME};
use moso_proto::result::RETRY_AFTER_MS_MAX;
use moso_proto::v1::{Data, ErrorPair, JobResult, Outcome, ReleaseCause};
use std::time::Duration;

/// The worker's error code for a result that no node would accept.
const INVALID_RESULT: i32 = 2;

/// How a job ended, with the details to record.
///
/// If its [value](Self::value) or [details](Self::details) are invalid, the job fails with that reason and is not retried.
#[derive(Clone, Debug, PartialEq)]
pub struct JobOutcome {
    /// Boxed because an outcome is moved through several futures and a channel.
    result: Box<JobResult>,
    pub(super) withheld: Duration,
    pub(super) is_bare: bool,
    /// The worker should slow down, because its next jobs are unlikely to start either.
    pub(super) restrains: bool,
}

impl JobOutcome {
    fn new(outcome: Outcome) -> Self {
        JobOutcome {
            result: Box::new(JobResult { outcome: outcome.into(), ..JobResult::default() }),
            withheld: Duration::ZERO,
            is_bare: false,
            restrains: false,
        }
    }

    /// Success.
    pub fn finished() -> Self {
        Self::new(Outcome::Finished)
    }

    /// Success with nothing to record, not even the start time, so that nodes store no report.
    pub(crate) fn finished_bare() -> Self {
        JobOutcome { is_bare: true, ..Self::finished() }
    }

    /// Failed. The job is retried while it has attempts left. `source` names the part that failed (`exe`, `worker`, …),
    /// and `code` is that part's error code.
    pub fn failed(source: impl Into<String>, code: i32, text: impl Into<String>) -> Self {
        Self::new(Outcome::Failed).error(source, code, text)
    }

    /// Returned without having run. The attempt does not count. From the fourth return in a row, the job waits for 1 s
    /// before it is leased again, and twice as long each time, up to 30 s.
    pub fn released() -> Self {
        Self::new(Outcome::Released)
    }

    /// Like [`released`](Self::released), because this worker has trouble of its own, such as a full disk. The worker
    /// then asks for jobs one at a time until they start again. A task's jobs are held after 50 such returns over at least
    /// 20 minutes in which none of them has run.
    pub fn not_started(reason: impl Into<String>) -> Self {
        JobOutcome { restrains: true, ..Self::unsuitable(reason) }
    }

    /// Like [`not_started`](Self::not_started), if the worker only lacks something that this job needs. It keeps taking
    /// other jobs at full speed.
    pub fn unsuitable(reason: impl Into<String>) -> Self {
        Self::released_for(ReleaseCause::NotStarted).error("worker", NOT_RUN, reason)
    }

    /// Runs the job again after a delay, which is capped at 30 days. The attempt does not count.
    pub fn retry_after(delay: Duration) -> Self {
        if delay > Duration::from_millis(RETRY_AFTER_MS_MAX) {
            tracing::warn!(
                "the retry delay of {delay:?} exceeds the limit of 30 days, so the job will wait for 30 days"
            );
        }
        let mut outcome = Self::released();
        outcome.result.retry_after_ms = Some(delay.as_millis().min(RETRY_AFTER_MS_MAX.into()) as u64);
        outcome
    }

    /// Turns any outcome into a timeout, and keeps what may explain it.
    pub(super) fn timed_out(self) -> Self {
        let JobResult { errors, output, cpu_ms, memory_peak_kib, .. } = *self.result;
        let mut outcome = Self::failed("worker", WALL_TIME, "timed out: exceeded its wall time");
        *outcome.result = JobResult { output, cpu_ms, memory_peak_kib, ..*outcome.result };
        outcome.result.errors.extend(errors.into_iter().take(ERRORS_MAX - 1));
        outcome
    }

    pub(super) fn released_for(cause: ReleaseCause) -> Self {
        let mut outcome = Self::released();
        outcome.result.set_release_cause(cause);
        outcome
    }

    /// Ended because it was told to ([`Job::stopped`](crate::Job::stopped)). If it was not killed, but its lease was
    /// about to expire or the worker is shutting down, it is returned to its queue instead.
    pub fn cancelled() -> Self {
        Self::new(Outcome::Cancelled)
    }

    /// Adds an error. At most 8 are kept, each with at most 1 KiB of text.
    pub fn error(mut self, source: impl Into<String>, code: i32, text: impl Into<String>) -> Self {
        if self.result.errors.len() < ERRORS_MAX {
            let mut text = text.into();
            text.truncate(text.floor_char_boundary(ERROR_TEXT_BYTES_MAX));
            self.result.errors.push(ErrorPair { source: source.into(), code, text });
        }
        self
    }

    /// Sets the job's output, of which the last 4 KiB are kept.
    pub fn output(mut self, output: impl Into<Bytes>) -> Self {
        let output = output.into();
        self.result.output = output.slice(output.len().saturating_sub(OUTPUT_BYTES_MAX)..);
        self
    }

    /// Sets what the job returns to its owner: see [`Client::store_value`](crate::Client::store_value).
    pub fn value(mut self, value: Data) -> Self {
        self.result.value = Some(value);
        self
    }

    /// Reports this outcome only after a pause, during which the next job already runs. If the worker is
    /// [evicted](crate::WorkerHandle::evict) meanwhile, the job runs again: a batch system may have signalled it first.
    pub fn unless_evicted_within(mut self, pause: Duration) -> Self {
        self.withheld = pause;
        self
    }

    /// Sets further details: a JSON object of at most 256 KiB. The cluster keeps those of the last attempt, and gives
    /// them to the jobs that read this job's outputs.
    pub fn details(mut self, json: impl Into<Bytes>) -> Self {
        self.result.details = json.into();
        self
    }

    /// Sets the exit code of the job's process.
    pub fn exit_code(mut self, code: i32) -> Self {
        self.result.exit_code = code;
        self
    }

    /// Sets the CPU time and the peak memory, in KiB.
    pub fn usage(mut self, cpu: Duration, memory_peak_kib: u64) -> Self {
        self.result.cpu_ms = cpu.as_millis() as u64;
        self.result.memory_peak_kib = memory_peak_kib;
        self
    }

    /// Sets the most scratch space that the job has used, without its input, in KiB.
    pub fn disk_peak(mut self, kib: u64) -> Self {
        self.result.disk_peak_kib = kib;
        self
    }

    /// Prevents further attempts after a failure.
    pub fn no_retry(mut self) -> Self {
        self.result.no_retry = true;
        self
    }

    /// The outcome.
    pub fn outcome(&self) -> Outcome {
        self.result.outcome()
    }

    /// The result, still without job, attempt and start time.
    pub fn result(&self) -> &JobResult {
        &self.result
    }

    pub(crate) fn into_result(self, job_id: u64, attempt: u32, started_ms: u64) -> JobResult {
        let mut result = JobResult { job_id, attempt, started_ms, ..*self.result };
        if let Err((_, text)) = moso_proto::result::check(&result) {
            (result.details, result.value) = (Bytes::new(), None);
            result.errors.truncate(ERRORS_MAX - 1);
            result.errors.push(ErrorPair { source: "worker".into(), code: INVALID_RESULT, text });
            if matches!(result.outcome(), Outcome::Finished | Outcome::Failed) {
                // Another attempt would repeat the work and return the same.
                (result.outcome, result.no_retry) = (Outcome::Failed.into(), true);
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_that_a_node_would_refuse_fails_with_the_reason() {
        let value = Data { bytes: vec![0; 100_000].into(), ..Data::default() };
        let finished = JobOutcome::finished;
        for (outcome, reason) in [(finished().value(value), "is 100000"), (finished().details("[1]"), "JSON object")] {
            let result = outcome.output("kept").into_result(1, 1, 1);
            assert_eq!(moso_proto::result::check(&result), Ok(()));
            assert_eq!((result.outcome(), result.no_retry, &result.output[..]), (Outcome::Failed, true, &b"kept"[..]));
            assert!(result.errors[0].text.contains(reason), "{result:?}");
        }
    }

    #[test]
    fn output_and_errors_are_bounded() {
        let long = "é".repeat(OUTPUT_BYTES_MAX);
        let mut outcome = JobOutcome::failed("exe", 1, long.clone()).output(long);
        for code in 0..100 {
            outcome = outcome.error("exe", code, "again");
        }
        let result = outcome.into_result(1, 2, 3);
        assert_eq!(result.output.len(), OUTPUT_BYTES_MAX);
        assert_eq!(result.errors.len(), ERRORS_MAX);
        assert!(result.errors[0].text.len() <= ERROR_TEXT_BYTES_MAX);
        assert_eq!((result.job_id, result.attempt, result.started_ms), (1, 2, 3));
    }

    #[test]
    fn a_capped_retry_delay_is_logged() {
        for (delay, is_capped) in [(Duration::from_millis(RETRY_AFTER_MS_MAX), false), (Duration::MAX, true)] {
            let log = crate::worker::test_log::warnings(|| {
                assert_eq!(JobOutcome::retry_after(delay).result.retry_after_ms, Some(RETRY_AFTER_MS_MAX));
            });
            assert_eq!(log.contains("the limit of 30 days"), is_capped, "{log}");
        }
    }
}
