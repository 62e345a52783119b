//! Tells Rucio's outages from its refusals. The status does not: Rucio answers 500 to a forbidden name, 406 when its
//! database fails, and 401 to a caller whom it knows but who lacks a right.

use reqwest::{Response, StatusCode};
use rustls::AlertDescription;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// How errors name the call that gets a token.
pub(crate) const LOGIN: &str = "the login";
/// Maximum length of an answer in an error. Rucio quotes whole schemas.
const TEXT_CHARS_MAX: usize = 400;
/// Parts of the names of those exceptions that the same call would get again.
const FINAL_CLASSES: &str = "Invalid NotFound AlreadyExists Duplicate Unsupported NotSupported AccessDenied \
    CannotAuthenticate Validation Insufficient Mismatch OverQuota NonDeterministic";

/// Why a call brought no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Settings(String),
    #[error("Rucio responded to {call} with status {status}: {text}")]
    Refused {
        call: String,
        status: StatusCode,
        /// The name of Rucio's exception. Empty: a server in front of it has answered.
        class: String,
        text: String,
    },
    #[error("Rucio is not responding: {0}")]
    Silent(#[from] reqwest::Error),
    #[error("unexpected response from Rucio to {0}: {1}")]
    Odd(String, String),
    /// Behind a proxy, an answer that breaks off can look as if it had ended.
    #[error("Rucio's answer broke off: {0}")]
    Incomplete(String),
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Whether Rucio refuses this very call for good. That does not hold for a wrong login or configuration, which concern
    /// all calls.
    pub fn is_final(&self) -> bool {
        matches!(self, Error::Refused { call, .. } if call != LOGIN)
            && !self.is_unknown_caller()
            && !self.is_temporary()
    }

    /// Whether the same call may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Error::Refused { class, text, .. } if class == "DatabaseException" => !text.contains("deleted DID"),
            Error::Refused { class, .. } if FINAL_CLASSES.split(' ').any(|part| class.contains(part)) => false,
            Error::Refused { status, class, .. } => {
                status.is_server_error()
                    || matches!(status.as_u16(), 408 | 429)
                    || ["Blocked", "Temporary"].iter().any(|part| class.contains(part))
            }
            Error::Silent(error) => is_outage(error),
            Error::Incomplete(_) => true,
            Error::Settings(_) | Error::Odd(..) => false,
        }
    }

    pub fn is_missing(&self) -> bool {
        matches!(self, Error::Refused { status: StatusCode::NOT_FOUND, .. })
    }

    /// Whether Rucio's schema forbids a name or a value of the call.
    pub fn is_invalid(&self) -> bool {
        self.class() == "InvalidObject"
    }

    pub(crate) fn is_duplicate(&self) -> bool {
        ["AlreadyExists", "Duplicate"].iter().any(|part| self.class().contains(part))
    }

    pub(crate) fn is_unknown_caller(&self) -> bool {
        matches!(self, Error::Refused { status: StatusCode::UNAUTHORIZED, .. })
            && matches!(self.class(), "" | "CannotAuthenticate")
    }

    fn class(&self) -> &str {
        if let Error::Refused { class, .. } = self { class } else { "" }
    }
}

/// Whether a request may succeed later. A certificate that either side refuses is no outage.
pub fn is_outage(error: &reqwest::Error) -> bool {
    type Cause<'a> = &'a (dyn std::error::Error + 'static);
    // An I/O error does not name what it wraps as its source.
    fn inner<'a>(cause: &Cause<'a>) -> Option<Cause<'a>> {
        let wrapped = cause.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        wrapped.map(|wrapped| wrapped as Cause<'a>).or_else(|| cause.source())
    }
    let is_refusal = |cause: Cause<'_>| match cause.downcast_ref() {
        Some(rustls::Error::AlertReceived(alert)) => *alert != AlertDescription::InternalError,
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::PeerIncompatible(_)) => true,
        Some(rustls::Error::InvalidMessage(_)) => error.is_connect(),
        _ => false,
    };
    !error.is_builder()
        && !error.is_redirect()
        && !std::iter::successors(Some(error as Cause<'_>), inner).any(is_refusal)
}

/// What the server writes if it fails, in some versions also in the middle of an answer.
#[derive(Deserialize)]
struct Failure {
    #[serde(rename = "ExceptionClass")]
    class: String,
    #[serde(default, rename = "ExceptionMessage")]
    message: String,
}

fn refused(call: &str, status: StatusCode, answer: &str) -> Error {
    let (class, text) = match serde_json::from_str(answer) {
        Ok(Failure { class, message }) => (class.clone(), format!("{class}: {message}")),
        Err(_) => (String::new(), answer.to_owned()),
    };
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(TEXT_CHARS_MAX).collect();
    Error::Refused { call: call.to_owned(), status, class, text }
}

pub(crate) fn read_lines<T: DeserializeOwned>(call: &str, text: &str) -> Result<Vec<T>> {
    let read = |line: &str| {
        if serde_json::from_str::<Failure>(line).is_ok() {
            return Err(refused(call, StatusCode::SERVICE_UNAVAILABLE, line));
        }
        serde_json::from_str(line).map_err(|error| match error.is_eof() {
            true => Error::Incomplete(format!("the last line of {call} is cut")),
            false => Error::Odd(call.to_owned(), error.to_string()),
        })
    };
    text.lines().filter(|line| !line.is_empty()).map(read).collect()
}

pub(crate) async fn checked(call: &str, answer: Response) -> Result<Response> {
    match answer.status() {
        status if status.is_success() => Ok(answer),
        status => Err(refused(call, status, &answer.text().await.unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_an_answer_is_a_failure() {
        let whole = r#"{"rses": {"CERN": ["file:///x"]}}"#;
        assert_eq!(read_lines::<serde_json::Value>("x", whole).unwrap().len(), 1);
        let half = format!("{whole}\n{}\n", r#"{"ExceptionClass": "DatabaseException", "ExceptionMessage": "busy"}"#);
        assert!(read_lines::<serde_json::Value>("x", &half).unwrap_err().is_temporary());
        assert!(read_lines::<serde_json::Value>("x", &whole[..12]).unwrap_err().is_temporary());
    }

    #[test]
    fn the_class_of_an_error_decides_before_its_status() {
        for (status, class, message, is_temporary, is_final) in [
            (406, "DatabaseException", "database is locked", true, false),
            (406, "DatabaseException", "A deleted DID with scope s is reused", false, true),
            (500, "InvalidObject", "", false, true),
            (500, "RSENotFound", "", false, true),
            (500, "OperationalError", "", true, false),
            (409, "RSEWriteBlocked", "", true, false),
            (409, "ReplicationRuleCreationTemporaryFailed", "", true, false),
            (401, "AccessDenied", "", false, true),
            (401, "CannotAuthenticate", "", false, false),
        ] {
            let answer = format!(r#"{{"ExceptionClass": "{class}", "ExceptionMessage": "{message}"}}"#);
            let error = refused("x", StatusCode::from_u16(status).unwrap(), &answer);
            assert_eq!((error.is_temporary(), error.is_final()), (is_temporary, is_final), "{error}");
        }
        assert!(refused("x", StatusCode::BAD_GATEWAY, "<html>").is_temporary());
    }
}
