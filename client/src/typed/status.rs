//! The state and the result of a job, translated from the API's messages.

use crate::error::Error;
use moso_proto::v1::{Data, ErrorPair, JobEnd, JobView};
use moso_proto::{Code, JobState as Detailed};
use serde::Serialize;

pub use moso_proto::JobStage as JobState;

fn parse_state(name: &str) -> Result<Detailed, Error> {
    name.parse().map_err(|_| Error::Defect { node: "any".into(), message: format!("unknown job state {name:?}") })
}

/// A snapshot of a job, returned by [`JobHandle::status`](crate::JobHandle::status).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct JobStatus {
    /// The job's state.
    pub state: JobState,
    /// The number of the latest attempt, or 0 before the first.
    pub attempt: u32,
    /// The progress that the running handler has reported, as of its worker's last heartbeat.
    pub progress: Option<Progress>,
    /// The error of the most recent attempt that had one.
    pub last_error: Option<String>,
}

/// The progress that a handler has reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// The units of work that are complete.
    pub done: u64,
    /// The total units of work, or 0 if that is unknown.
    pub total: u64,
    /// What the handler is doing.
    pub message: String,
}

impl JobStatus {
    pub(super) fn of(job: JobView) -> Result<Self, Error> {
        let earlier_error = || job.attempts.iter().rev().find_map(|attempt| error_text(&attempt.errors));
        Ok(JobStatus {
            state: JobState::of(parse_state(&job.state)?, job.attempt),
            attempt: job.attempt,
            last_error: error_text(&job.errors).or_else(earlier_error),
            progress: job.progress.map(|it| Progress { done: it.done, total: it.total, message: it.message }),
        })
    }
}

/// Why [`JobHandle::output`](crate::JobHandle::output) returned no value.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OutputError {
    /// The job has used all its attempts, or its handler returned a final error.
    #[error("job {id} failed: {message}")]
    #[non_exhaustive]
    Failed {
        /// The job's ID.
        id: u64,
        /// The error of the last attempt.
        message: String,
    },
    /// The job was killed by a user or closed by the cluster.
    #[error("job {id} was cancelled: {reason}")]
    #[non_exhaustive]
    Cancelled {
        /// The job's ID.
        id: u64,
        /// The reason that the cluster recorded.
        reason: String,
    },
    /// The job succeeded, but its value is not a [`JobKind::Output`](crate::JobKind::Output).
    #[error("cannot decode the output of job {id}: {error}")]
    #[non_exhaustive]
    Decode {
        /// The job's ID.
        id: u64,
        /// What is wrong with the value.
        error: serde_json::Error,
    },
    /// The result could not be read, for example because the job belongs to another user or is no longer kept.
    #[error(transparent)]
    Client(#[from] Error),
}

pub(super) fn returned_value(end: JobEnd) -> Result<Data, OutputError> {
    let JobEnd { job_id: id, state, reason, errors, value, .. } = end;
    if state.is_empty() {
        return Err(Error::Refused { code: Code::NotFound, message: reason }.into());
    }
    match parse_state(&state)? {
        Detailed::Finished => Ok(value.unwrap_or_default()),
        Detailed::Cancelled | Detailed::Closed => Err(OutputError::Cancelled { id, reason }),
        _ => Err(OutputError::Failed { id, message: error_text(&errors).unwrap_or(reason) }),
    }
}

fn error_text(errors: &[ErrorPair]) -> Option<String> {
    let texts: Vec<&str> = errors.iter().map(|error| error.text.as_str()).filter(|text| !text.is_empty()).collect();
    (!texts.is_empty()).then(|| texts.join("; "))
}
