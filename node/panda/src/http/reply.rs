//! Replies: the envelope of the present API, and the key-value pairs of the old calls.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use moso_proto::Code;
use moso_queue::Fault;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Value, json};

/// PanDA's status codes of pilots' calls.
pub mod status {
    pub const OK: i64 = 0;
    /// The call timed out; pilots try again.
    pub const TIMEOUT: i64 = 10;
    pub const NO_JOBS: i64 = 20;
    pub const FAILED: i64 = 30;
    pub const NO_PERMISSION: i64 = 70;
    pub const NO_KEY: i64 = 80;
    /// Neither proxy nor token.
    pub const NO_PROXY: i64 = 90;
}

/// Why a call was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    pub message: String,
    /// Details for programs.
    pub data: Value,
    /// The same call may succeed later.
    pub is_retryable: bool,
}

impl Refusal {
    pub fn new(message: impl Into<String>) -> Self {
        Refusal { message: message.into(), data: Value::Null, is_retryable: false }
    }

    pub fn temporary(message: impl Into<String>) -> Self {
        Refusal { is_retryable: true, ..Refusal::new(message) }
    }
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        Refusal { is_retryable: fault.code.is_retryable(), ..Refusal::new(fault.message) }
    }
}

/// The result of a call that succeeded.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Done {
    /// A message for people, but some clients parse it.
    pub message: String,
    /// Data for programs.
    pub data: Value,
}

impl Done {
    pub fn with(data: impl Into<Value>) -> Self {
        Done { message: String::new(), data: data.into() }
    }

    pub fn says(message: impl Into<String>) -> Self {
        Done { message: message.into(), data: Value::Null }
    }
}

pub type Reply = Result<Done, Refusal>;

/// Wraps a call's result in the envelope of the present API.
pub fn envelope(reply: Reply) -> Value {
    match reply {
        Ok(Done { message, data }) => {
            let mut value = json!({ "success": true, "message": message });
            // Some pilots look for the command at the top.
            if let Some(command) = data.get("command").filter(|_| data.get("StatusCode").is_some()) {
                value["command"] = command.clone();
            }
            value["data"] = data;
            value
        }
        Err(Refusal { message, data, .. }) => json!({ "success": false, "message": message, "data": data }),
    }
}

/// Replies as PanDA does, always with 200, unless the same call may succeed later: programs try again after a 503.
pub fn respond(reply: Reply) -> Response {
    let retryable = reply.as_ref().is_err_and(|refusal| refusal.is_retryable);
    let code = if retryable { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    text(code, envelope(reply).to_string())
}

/// Plain text, which is how PanDA sends even JSON.
pub fn text(code: StatusCode, body: impl Into<String>) -> Response {
    (code, [(header::CONTENT_TYPE, "text/plain")], body.into()).into_response()
}

/// The reply to a call that does not exist.
pub fn forbidden(name: &str) -> Response {
    let name: String = name.chars().filter(|c| c.is_ascii_graphic()).take(80).collect();
    text(StatusCode::FORBIDDEN, format!("ERROR : method {name} is forbidden"))
}

/// The reply to a request that was refused before it became a call.
pub fn refuse(fault: &Fault) -> Response {
    let code = match fault.code {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::Busy => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let mut response = text(code, format!("{}\n", fault.message));
    if fault.retry_after_ms > 0 {
        let seconds = HeaderValue::from(fault.retry_after_ms.div_ceil(1_000));
        response.headers_mut().insert(header::RETRY_AFTER, seconds);
    }
    response
}

/// Keys and values, in the order in which they were added.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pairs(Vec<(&'static str, Value)>);

impl Pairs {
    pub fn status(code: i64) -> Self {
        Pairs(vec![("StatusCode", code.into())])
    }

    pub fn error(code: i64, message: &str) -> Self {
        Pairs::status(code).with("errorDialog", message)
    }

    pub fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.push(key, value);
        self
    }

    pub fn push(&mut self, key: &'static str, value: impl Into<Value>) {
        self.0.push((key, value.into()));
    }

    /// As Python's `urlencode` writes them.
    pub fn urlencoded(&self) -> String {
        let mut out = form_urlencoded::Serializer::new(String::new());
        for (key, value) in &self.0 {
            match value {
                Value::String(text) => out.append_pair(key, text),
                Value::Null => out.append_pair(key, "None"),
                Value::Bool(true) => out.append_pair(key, "True"),
                Value::Bool(false) => out.append_pair(key, "False"),
                other => out.append_pair(key, &other.to_string()),
            };
        }
        out.finish()
    }

    /// Replies to an old call, as JSON or as a form.
    pub fn respond(&self, json: bool) -> Response {
        if json {
            let body = serde_json::to_string(self).expect("texts and numbers are JSON");
            return ([(header::CONTENT_TYPE, "application/json")], body).into_response();
        }
        text(StatusCode::OK, self.urlencoded())
    }
}

impl Serialize for Pairs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (key, value) in &self.0 {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl From<Pairs> for Value {
    fn from(pairs: Pairs) -> Value {
        Value::Object(pairs.0.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }
}

/// The status code with which an old call reports a fault.
pub fn status_of(fault: &Fault) -> i64 {
    match fault.code {
        Code::Forbidden => status::NO_PERMISSION,
        code if code.is_retryable() => status::TIMEOUT,
        _ => status::FAILED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_written_both_ways() {
        let mut pairs = Pairs::status(0);
        pairs.push("command", "ls -l");
        pairs.push("nucleus", Value::Null);
        assert_eq!(pairs.urlencoded(), "StatusCode=0&command=ls+-l&nucleus=None");
        assert_eq!(serde_json::to_string(&pairs).unwrap(), r#"{"StatusCode":0,"command":"ls -l","nucleus":null}"#);
    }

    #[test]
    fn a_command_is_at_the_top_too() {
        let value = envelope(Ok(Done::with(json!({"StatusCode": 0, "command": "NULL"}))));
        assert_eq!((&value["command"], &value["data"]["command"]), (&json!("NULL"), &json!("NULL")));
        assert!(envelope(Ok(Done::with(7))).get("command").is_none());
        let refused = envelope(Err(Refusal::new("no")));
        assert_eq!(refused, json!({"success": false, "message": "no", "data": null}));
    }
}
