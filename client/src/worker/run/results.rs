//! Turns the outcomes of jobs into results, and handles their acknowledgements.

use super::{Run, unix_ms};
use crate::limits::ERRORS_MAX;
use crate::worker::handlers::Done;
use crate::worker::job::Progress;
use crate::worker::signal::Stop;
use moso_proto::pilot::error::WALL_TIME;
use moso_proto::v1::{ErrorPair, JobResult, Outcome, ReleaseCause, ResultAck};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// PanDA's dispatcher error, which the cluster gives when a lease expires.
const LOST_HEARTBEAT: i32 = 100;

impl Run {
    pub(super) fn on_done(&mut self, (id, attempt, outcome): Done, now: Instant) {
        // A stuck handler may return after the worker has given up on it.
        let Some(ended) = self.held.remove(id, attempt) else { return };
        let took = Duration::from_millis(unix_ms().saturating_sub(ended.started_ms));
        let outcome = if ended.is_timed_out { outcome.timed_out() } else { outcome };
        let outcome = self.save_output(id, attempt, &ended, outcome);
        self.last_run_time = took;
        self.offer_again(&ended, took);
        self.prefetch.ended(took, outcome.outcome() == Outcome::Finished && ended.spare_attempt, now);
        if ended.stop == Some(Stop::Lost) {
            self.report.lost += 1;
            return;
        }
        if outcome.restrains {
            self.restraint.not_started(now);
        }
        let pause = outcome.withheld;
        let started_ms = if outcome.is_bare { 0 } else { ended.started_ms };
        let mut result = outcome.into_result(id, attempt, started_ms);
        let is_postponed = result.retry_after_ms.is_some();
        // The job was not killed, so another worker should run it.
        if result.outcome() == Outcome::Cancelled && matches!(ended.stop, Some(Stop::Fenced | Stop::Shutdown)) {
            result.set_outcome(Outcome::Released);
        }
        // Had the cluster noticed the silence first, it would not have run the job again either.
        let has_run = ended.has_had_its_run() && result.release_cause() != ReleaseCause::NotStarted;
        let is_cut_off = ended.stop == Some(Stop::Fenced) || self.has_given_up;
        if result.outcome() == Outcome::Released && is_cut_off && has_run && !is_postponed {
            result.set_outcome(Outcome::Failed);
            let text = "its worker stopped it because the cluster did not answer, and it may run only once".into();
            result.errors.insert(0, ErrorPair { source: "jobDispatcher".into(), code: LOST_HEARTBEAT, text });
            result.errors.truncate(ERRORS_MAX);
        }
        // By this error the cluster knows that the job needs a worker that stays longer.
        if result.outcome() == Outcome::Released && self.is_time_up && ended.started_ms > 0 && !is_postponed {
            let text = format!("its worker's time was up after it had run for {} s", took.as_secs());
            result.errors.insert(0, ErrorPair { source: "worker".into(), code: WALL_TIME, text });
            result.errors.truncate(ERRORS_MAX);
        }
        // However a job ends, it has used what it said while it ran.
        let Progress { cpu_ms, memory_peak_kib, .. } = &*ended.progress;
        for (reported, said) in [(&mut result.cpu_ms, cpu_ms), (&mut result.memory_peak_kib, memory_peak_kib)] {
            *reported = if *reported == 0 { said.load(Ordering::Relaxed) } else { *reported };
        }
        match pause.is_zero() {
            true => self.push(result, now),
            false => self.withheld.push(result, now + pause),
        }
    }

    pub(super) fn push(&mut self, mut result: JobResult, now: Instant) {
        let is_returned = result.outcome() == Outcome::Released && result.release_cause() != ReleaseCause::NotStarted;
        if is_returned && result.retry_after_ms.is_none() && self.is_draining() {
            result.set_release_cause(ReleaseCause::Routine);
        }
        match result.outcome() {
            Outcome::Finished => self.report.finished += 1,
            Outcome::Released => self.report.released += 1,
            Outcome::Cancelled => self.report.cancelled += 1,
            Outcome::Failed | Outcome::Unspecified => self.report.failed += 1,
        }
        self.results.push(result);
        self.results_since.get_or_insert(now);
    }

    pub(super) fn on_ack(&mut self, ack: ResultAck, now: Instant) {
        (self.worker.on_ack)(&ack);
        for refusal in &ack.refused {
            tracing::warn!(
                job = refusal.job_id,
                attempt = refusal.attempt,
                code = refusal.code,
                "a result was refused: {}",
                refusal.message
            );
        }
        if !self.has_results() {
            self.held.forget_ended();
        }
        self.report.refused += ack.refused.len() as u64;
        if ack.retry.is_empty() {
            self.again_backoff.reset();
            self.worker.lifetime.is_heard();
        } else {
            self.again_at = now + self.again_backoff.wait();
        }
    }
}
