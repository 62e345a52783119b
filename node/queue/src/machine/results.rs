//! Processes results. A result counts only if it is for the current attempt and comes from the session that holds it.

use super::Machine;
use crate::records::command::{JobResult, Outcome, Reply, ResultStatus};
use crate::records::effect::Effects;
use crate::records::job::{Job, Reason, Report};
use crate::records::plan::{Rule, Then};
use crate::records::task::Task;
use moso_proto::{Code, JobState};

impl Machine {
    pub(super) fn results(&mut self, session: u64, results: Vec<JobResult>, effects: &mut Effects) -> Reply {
        Reply::Results(results.into_iter().map(|result| self.result(session, result, effects)).collect())
    }

    /// Checks whether a result may change its job.
    fn guard(&self, session: u64, result: &JobResult) -> Result<&Job, Code> {
        let Some(job) = self.jobs.get(result.seq) else {
            let unmade = |task: &Task| task.position(result.seq).is_some_and(|at| task.is_unmade(at));
            let never = result.seq >= self.next_seq
                || self.tasks.contains(result.seq)
                || self.task_of(result.seq).as_deref().is_some_and(unmade);
            return Err(if never { Code::NotFound } else { Code::AlreadyEnded });
        };
        if job.attempt != result.attempt {
            return Err(if result.attempt < job.attempt { Code::StaleAttempt } else { Code::NotFound });
        }
        // A job that was never leased has attempt 0 and session 0, which must not match.
        if job.attempt == 0 {
            return Err(Code::NotFound);
        }
        if job.session != session {
            return Err(Code::ForeignLease);
        }
        Ok(job)
    }

    fn result(&mut self, session: u64, result: JobResult, effects: &mut Effects) -> ResultStatus {
        let job = match self.guard(session, &result) {
            Ok(job) => job,
            Err(code) => return ResultStatus::Refused(code),
        };
        let leased = job.state.is_leased();
        // The lease has expired, but no other worker has the job yet, so the work is not wasted.
        let waits = matches!(job.state, JobState::Activated | JobState::Defined | JobState::Throttled);
        let (seq, task) = (job.seq, job.task);
        let report = result.report.map_or_else(Report::default, |r| *r);
        let is_outdated = self.is_outdated(task, seq);
        match result.outcome {
            outcome if leased && is_outdated => {
                self.restart(task, seq, report, effects);
                // A success that was accepted always ends its job.
                if outcome == Outcome::Finished {
                    return ResultStatus::Refused(Code::StaleAttempt);
                }
            }
            Outcome::Finished if waits && (is_outdated || self.may_read_others(task)) => {
                return ResultStatus::Refused(Code::StaleAttempt);
            }
            Outcome::Finished if leased || waits => {
                if waits {
                    self.keep_late(seq, JobState::Finished, &report, effects);
                }
                self.end_job(seq, JobState::Finished, Reason::None, report, effects);
            }
            Outcome::Failed | Outcome::FailedForGood | Outcome::Cancelled if leased => {
                let plan = self.tasks.whole(task).and_then(|task| task.plan.as_ref());
                let rules = plan.map_or(&[][..], |plan| &plan.policy.rules);
                let then = match (Rule::find(rules, &report), result.then) {
                    // The leader has fitted the task's rule to the workers that it knows.
                    (Some(Then::Memory { .. }), Some(fitted @ Then::Memory { .. })) if self.level.raises_needs() => {
                        Some(fitted)
                    }
                    (own, common) => own.or(common),
                };
                self.end_attempt(seq, Reason::WorkerFailed, report, result.outcome, then, effects);
            }
            Outcome::Postponed { .. } if leased => {
                self.failed_starts.remove(&task);
                self.end_attempt(seq, Reason::Postponed, report, result.outcome, None, effects);
            }
            outcome if leased && outcome.gives_back() => {
                let then = result.then.filter(|then| *then == Then::Elsewhere && self.level.avoids_faulty_queues());
                self.end_attempt(seq, Reason::Released, report, outcome, then, effects);
            }
            // The attempt was already counted as lost, so a late failure changes nothing for the job.
            outcome if waits && outcome.gives_back() => self.keep_late(seq, JobState::Closed, &report, effects),
            _ if waits => self.keep_late(seq, JobState::Failed, &report, effects),
            _ => return ResultStatus::Refused(Code::WrongState),
        }
        ResultStatus::Accepted
    }
}
