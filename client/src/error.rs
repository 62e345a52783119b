//! Errors, grouped by who must act.

use moso_proto::Code;
use std::time::Duration;

/// Begins the reason of an attempt that has reached its deadline.
pub(crate) const NO_ANSWER: &str = "no answer within";

/// Result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a call failed. Each variant says who must act.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The caller: the call is invalid, too large or not allowed. Repeating it does not help.
    #[error("{message} ({code})")]
    Refused {
        /// The reason.
        code: Code,
        /// Explains the reason, and names the field or the limit with its unit.
        message: String,
    },
    /// Nobody: the cluster was unavailable for the whole retry budget. The call may or may not have taken effect; it is
    /// safe to repeat later.
    #[error("{message} ({code}); try again later")]
    Unavailable {
        /// The reason.
        code: Code,
        /// Explains the reason.
        message: String,
        /// When to retry, if the node said so.
        retry_after: Option<Duration>,
    },
    /// The operator: no node could be reached within the retry budget. The call is safe to repeat.
    #[error("{} {addresses}: {reason}", if reason.contains(NO_ANSWER) { "timed out waiting for" } else { "cannot reach a node at" })]
    Unreachable {
        /// Addresses that were tried.
        addresses: String,
        /// Why the last attempt failed.
        reason: String,
    },
    /// The operator: a node reports a bug or damaged data, or violates the protocol. See its log.
    #[error("node {node}: {message}")]
    Defect {
        /// Address of the node.
        node: String,
        /// What went wrong.
        message: String,
    },
    /// The session's owner: its stream was lost. [`Session::reconnect`](crate::Session::reconnect) continues on another
    /// node, and nothing is lost.
    #[error("lost the stream to node {node}: {reason}")]
    Disconnected {
        /// Address of the node.
        node: String,
        /// The reason.
        reason: String,
    },
    /// The worker's supervisor: a handler [did not stop](crate::Worker::stop_timeout), and is still running. The program
    /// should exit and be restarted.
    #[error("{message}")]
    Stuck {
        /// Names the job.
        message: String,
    },
}

impl Error {
    /// The code, if a node returned one.
    pub fn code(&self) -> Option<Code> {
        match self {
            Error::Refused { code, .. } | Error::Unavailable { code, .. } => Some(*code),
            Error::Defect { .. } => Some(Code::Internal),
            Error::Unreachable { .. } | Error::Disconnected { .. } | Error::Stuck { .. } => None,
        }
    }

    /// When a retry may succeed, if a node said so.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Error::Unavailable { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        !matches!(self, Error::Refused { .. } | Error::Defect { .. } | Error::Stuck { .. })
    }

    pub(crate) fn with_note(mut self, note: &str) -> Self {
        let (Error::Refused { message: text, .. }
        | Error::Unavailable { message: text, .. }
        | Error::Defect { message: text, .. }
        | Error::Stuck { message: text }
        | Error::Unreachable { reason: text, .. }
        | Error::Disconnected { reason: text, .. }) = &mut self;
        *text = format!("{text}; {note}");
        self
    }

    /// An argument is malformed or out of range.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Error::Refused { code: Code::Invalid, message: message.into() }
    }
}
