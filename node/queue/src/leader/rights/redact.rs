//! Removes from views what only those may see who [may read](Principal::may_read) the job or task.

use super::Principal;
use crate::records::job::Reason;
use moso_proto::JobState;
use moso_proto::v1::{JobView, TaskView};

/// Hides a task's unique key from other users, because keys are often taken from the payload.
pub fn redact_task(task: &mut TaskView, who: &Principal) {
    if !who.may_read(&task.owner, &task.group) {
        task.unique_key.clear();
    }
}

/// Clears the job's body, and everything that its program or its worker wrote.
pub fn redact(job: &mut JobView) {
    (job.output, job.details, job.body, job.waits, job.log_url) = Default::default();
    job.errors.iter_mut().for_each(|error| error.text.clear());
    job.progress.iter_mut().for_each(|progress| progress.message.clear());
    for batch in &mut job.batch_jobs {
        (batch.stdout, batch.stderr, batch.batch_log, batch.message) = Default::default();
    }
    for attempt in &mut job.attempts {
        (attempt.output, attempt.log_url) = Default::default();
        attempt.errors.iter_mut().for_each(|error| error.text.clear());
    }
    // The row that ends an attempt has the text of its error after the reason, and that is often a line of output.
    for row in job.log.iter_mut().filter(|row| row.state.parse().is_ok_and(JobState::is_final)) {
        let is_own_end = (row.time_ms, row.attempt, row.cause) == (job.ended_ms, job.attempt, job.cause);
        let stored = u8::try_from(row.cause).ok().and_then(Reason::from_number).unwrap_or_default();
        row.reason = if is_own_end { job.reason.clone() } else { stored.text().to_owned() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::{Attempt, ErrorPair, JobCause, JobProgress, StatusChange};

    #[test]
    fn reasons_stay_and_what_the_job_printed_is_removed() {
        let rows = [
            ("failed", JobCause::WorkerFailed, "failed at its worker: SECRET", "failed at its worker"),
            ("finished", JobCause::None, "SECRET: SECRET", ""),
            ("throttled", JobCause::Held, "held: until Monday", "held: until Monday"),
            ("cancelled", JobCause::Killed, "killed, kill code 9", "killed, kill code 9"),
        ];
        let log = rows.map(|(state, cause, reason, _)| StatusChange {
            cause: cause.into(),
            state: state.into(),
            reason: reason.into(),
            ..StatusChange::default()
        });
        let errors = vec![ErrorPair { source: "exe".into(), code: 1, text: "SECRET".into() }];
        let mut job = JobView {
            reason: "killed, kill code 9".into(),
            cause: JobCause::Killed.into(),
            output: "SECRET".into(),
            attempts: vec![Attempt { output: "SECRET".into(), errors: errors.clone(), ..Attempt::default() }],
            errors,
            log: log.into(),
            progress: Some(JobProgress { done: 1, total: 2, message: "SECRET".into() }),
            ..JobView::default()
        };
        redact(&mut job);
        assert!(!format!("{job:?}").contains("SECRET"), "{job:?}");
        assert_eq!(job.log.iter().map(|row| &row.reason).collect::<Vec<_>>(), rows.map(|(.., shown)| shown));
    }
}
