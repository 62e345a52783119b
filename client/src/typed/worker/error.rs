//! The error that a handler returns.

use crate::worker::outcome::JobOutcome;
use std::error::Error;
use std::fmt;
use std::time::Duration;

/// The source of the errors that a typed worker records. The codes below belong to it.
const SOURCE: &str = "handler";
const RETURNED_ERROR: i32 = 1;
pub(super) const INVALID_PAYLOAD: i32 = 2;
pub(super) const INVALID_OUTPUT: i32 = 3;

/// Maximum number of causes that are recorded, since a faulty `source` method can form a cycle.
const CAUSES_MAX: usize = 32;

/// Why a handler did not complete its job, and whether the job should run again.
///
/// The `?` operator converts anything that converts to `Box<dyn Error + Send + Sync>`, including standard errors,
/// `anyhow::Error` and strings. The job is then retried while it has attempts left. The cluster records the error's
/// message, followed by those of its sources.
///
/// Like `anyhow::Error`, this type does not implement [`Error`], because that would conflict with the conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobError(Repr);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Repr {
    Failed { code: i32, message: String, is_permanent: bool },
    RetryAfter(Duration),
}

impl JobError {
    /// Fails this attempt, as `?` does. The job is retried while it has attempts left.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::from_ref(&*error.into())
    }

    /// Like [`new`](Self::new), for an error that is not `Send` and `Sync`, such as a plain `Box<dyn Error>`.
    pub fn from_ref(error: &dyn Error) -> Self {
        JobError(Repr::Failed { code: RETURNED_ERROR, message: with_causes(error), is_permanent: false })
    }

    /// Fails the job without further attempts.
    pub fn permanent(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::permanent_with_code(RETURNED_ERROR, with_causes(&*error.into()))
    }

    pub(super) fn undecodable(kind: &str, error: &serde_json::Error) -> Self {
        let message = format!("cannot decode the payload of `{kind}`: {error}");
        JobError(Repr::Failed { code: INVALID_PAYLOAD, message, is_permanent: false })
    }

    pub(super) fn permanent_with_code(code: i32, message: String) -> Self {
        JobError(Repr::Failed { code, message, is_permanent: true })
    }

    /// Runs the job again after a delay, without using one of its attempts. Delays are capped at 30 days.
    pub fn retry_after(delay: Duration) -> Self {
        JobError(Repr::RetryAfter(delay))
    }

    /// Whether the error was created with [`permanent`](Self::permanent).
    pub fn is_permanent(&self) -> bool {
        matches!(self.0, Repr::Failed { is_permanent: true, .. })
    }

    /// The delay, if the error was created with [`retry_after`](Self::retry_after).
    pub fn retry_delay(&self) -> Option<Duration> {
        match self.0 {
            Repr::RetryAfter(delay) => Some(delay),
            Repr::Failed { .. } => None,
        }
    }

    pub(super) fn into_outcome(self) -> JobOutcome {
        match self.0 {
            Repr::Failed { code, message, is_permanent: true } => JobOutcome::failed(SOURCE, code, message).no_retry(),
            Repr::Failed { code, message, .. } => JobOutcome::failed(SOURCE, code, message),
            Repr::RetryAfter(delay) => JobOutcome::retry_after(delay),
        }
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::new(error)
    }
}

impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Repr::Failed { message, .. } => f.write_str(message),
            Repr::RetryAfter(delay) => write!(f, "retry after {delay:?}"),
        }
    }
}

fn with_causes(error: &dyn Error) -> String {
    let mut message = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()).take(CAUSES_MAX) {
        let cause = cause.to_string();
        // Many errors already include their source in their own message.
        if !message.ends_with(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}
