//! Error codes of the API: what went wrong, and whether the same call may succeed later.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Why a call or one of its items was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum Code {
    /// A field is malformed or out of range. The message names the field.
    Invalid = 1,
    /// No such queue, job, task, object or shard.
    NotFound = 2,
    /// A size or number exceeds a limit. The message gives the limit and its unit.
    TooLarge = 3,
    /// The submission id was already used with different content.
    Conflict = 4,
    /// The submission id is too old for repeats to be recognised. This attempt has created nothing.
    SubmissionExpired = 5,
    /// The result is for an attempt that is no longer current.
    StaleAttempt = 6,
    /// The lease belongs to another session.
    ForeignLease = 7,
    /// The job has ended.
    AlreadyEnded = 8,
    /// Not possible in the job's current state.
    WrongState = 9,
    /// The queue or node does not accept new work at the moment. Retry later.
    Unavailable = 10,
    /// Overloaded. Retry after the given time.
    Busy = 11,
    /// This node does not lead the shard, or the leader changed during the call. The call may or may not have taken
    /// effect; it is safe to repeat.
    NotLeader = 12,
    /// No answer in time. The call may or may not have taken effect; it is safe to repeat.
    Timeout = 13,
    /// The object changed after it was read. Read it again.
    VersionMismatch = 14,
    /// The caller may not do this.
    Forbidden = 15,
    /// A bug in moso, or damaged data. The operator should check the node's log.
    Internal = 16,
    /// The caller sent no credentials, or invalid ones. The message says why.
    Unauthenticated = 17,
    /// The owner's stored files have reached the setting `user_files_mib`. The call can succeed once some have expired.
    FileQuota = 18,
    /// A time in the request does not fit the cluster's time. Correct it, or the clock that is wrong.
    WrongTime = 19,
    /// A node with this number was removed, and a number is never used twice. Choose another one.
    NumberRetired = 20,
    /// An attempt got no answer, and the cluster can no longer tell whether it has created the task. Only clients report this.
    OutcomeUnknown = 21,
}

impl Code {
    const ALL: [Code; 21] = [
        Code::Invalid,
        Code::NotFound,
        Code::TooLarge,
        Code::Conflict,
        Code::SubmissionExpired,
        Code::StaleAttempt,
        Code::ForeignLease,
        Code::AlreadyEnded,
        Code::WrongState,
        Code::Unavailable,
        Code::Busy,
        Code::NotLeader,
        Code::Timeout,
        Code::VersionMismatch,
        Code::Forbidden,
        Code::Internal,
        Code::Unauthenticated,
        Code::FileQuota,
        Code::WrongTime,
        Code::NumberRetired,
        Code::OutcomeUnknown,
    ];

    /// The name used in metadata and messages.
    pub fn name(self) -> &'static str {
        match self {
            Code::Invalid => "invalid",
            Code::NotFound => "not_found",
            Code::TooLarge => "too_large",
            Code::Conflict => "conflict",
            Code::SubmissionExpired => "submission_expired",
            Code::StaleAttempt => "stale_attempt",
            Code::ForeignLease => "foreign_lease",
            Code::AlreadyEnded => "already_ended",
            Code::WrongState => "wrong_state",
            Code::Unavailable => "unavailable",
            Code::Busy => "busy",
            Code::NotLeader => "not_leader",
            Code::Timeout => "timeout",
            Code::VersionMismatch => "version_mismatch",
            Code::Forbidden => "forbidden",
            Code::Internal => "internal",
            Code::Unauthenticated => "unauthenticated",
            Code::FileQuota => "file_quota",
            Code::WrongTime => "wrong_time",
            Code::NumberRetired => "number_retired",
            Code::OutcomeUnknown => "outcome_unknown",
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_retryable(self) -> bool {
        matches!(self, Code::Unavailable | Code::Busy | Code::NotLeader | Code::Timeout)
    }

    /// The code with this stored number, if there is one.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number).checked_sub(1)?).copied()
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Code {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        Self::ALL.into_iter().find(|c| c.name() == text).ok_or(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_come_back() {
        for code in Code::ALL {
            assert_eq!(Code::from_number(code as u8), Some(code));
            assert_eq!(code.name().parse(), Ok(code));
        }
        assert_eq!(Code::from_number(0), None);
    }
}
