//! Errors, grouped by who must act.

use moso_proto::Code;
use std::time::Duration;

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
    #[error("{} {addresses}: {reason}", if cause.is_timeout() { "timed out waiting for" } else { "cannot reach a node at" })]
    Unreachable {
        /// Addresses that were tried.
        addresses: String,
        /// Why the last attempt failed.
        cause: Unreached,
        /// The same in words.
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

/// Why no node could be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unreached {
    /// The connection was refused or lost.
    Connection,
    /// No answer came in time.
    Timeout,
    /// The node's certificate is not signed by a CA that this client trusts.
    UnknownAuthority,
    /// The node's certificate has expired, or this machine's clock is ahead.
    ExpiredCertificate,
    /// The cluster is running, but reports that nodes or shards are down.
    Outage {
        /// Whether the last attempt got no answer in time.
        timed_out: bool,
    },
}

impl Unreached {
    /// Classifies an error of the transport. tonic passes those of rustls on as text.
    pub(crate) fn of_transport(text: &str) -> Self {
        if text.contains("BadSignature") || text.contains("UnknownIssuer") {
            Unreached::UnknownAuthority
        } else if text.contains("certificate expired") {
            Unreached::ExpiredCertificate
        } else {
            Unreached::Connection
        }
    }

    pub(crate) fn is_timeout(self) -> bool {
        matches!(self, Unreached::Timeout | Unreached::Outage { timed_out: true })
    }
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
