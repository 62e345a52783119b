//! The payload and the returned value of a typed job.

use super::text;
use moso_client::Client;
use moso_proto::v1::JobView;
use moso_proto::{JobState, pilot};
use serde::Serialize;
use std::time::Duration;

/// More would bury the rest of the job in a terminal or on a page.
const SHOWN_BYTES_MAX: usize = 4 << 10;

/// Both are JSON, unless they are too long and end with a note that says so.
#[derive(Clone, Debug, Serialize)]
pub struct Payload {
    pub kind: String,
    /// `None` once the job has succeeded, because the cluster then deletes its body.
    pub payload: Option<String>,
    pub value: Option<String>,
}

impl Payload {
    /// Whether jobs of this body type may be typed jobs.
    pub fn is_kind(body_type: &str) -> bool {
        !body_type.is_empty() && !moso_proto::body_type::PROCESSES.contains(&body_type) && body_type != pilot::BODY_TYPE
    }

    /// `None`: the job is not a typed job, is another user's, or cannot be read.
    pub async fn of(client: &Client, job: &JobView) -> Option<Payload> {
        // The audit log would record an attempt to read another user's job.
        let is_foreign = client.options().tls.is_some() && client.user().is_some_and(|user| user != job.owner);
        // The cluster shows the texts of errors only to those who may read the job, such as operators.
        let mut errors = job.errors.iter().chain(job.attempts.iter().flat_map(|attempt| &attempt.errors));
        if is_foreign && (job.state == JobState::Finished.name() || errors.all(|error| error.text.is_empty()))
            || !Payload::is_kind(&job.body_type)
        {
            return None;
        }
        let JobView { body_type: kind, body, .. } = client.job_with_body(job.job_id).await.ok()?;
        let (payload, is_finished) = (json_text(&body), job.state == JobState::Finished.name());
        let value = if is_finished { value(client, job.job_id).await } else { None };
        (payload.is_some() || is_finished && body.is_empty()).then_some(Payload { kind, payload, value })
    }

    pub fn details(&self) -> String {
        let value = self.value.as_deref().unwrap_or_default();
        let payload = self.payload.as_deref().unwrap_or("deleted when the job succeeded");
        text::fields([("kind", &self.kind), ("payload", &payload), ("returned", &value)])
    }
}

async fn value(client: &Client, job: u64) -> Option<String> {
    let only = job..job + 1;
    let data = client.await_jobs(std::slice::from_ref(&only), Duration::ZERO).await.ok()?.pop()?.value?;
    if data.file.is_empty() {
        return json_text(&data.bytes);
    }
    json_text(&client.get_file(&data.file, 0, SHOWN_BYTES_MAX as u64 + 1).await.ok()?)
}

/// The text to show, if the bytes are JSON or the start of a long JSON value.
fn json_text(bytes: &[u8]) -> Option<String> {
    let error = serde_json::from_slice::<serde::de::IgnoredAny>(bytes).err();
    error.is_none_or(|error| error.is_eof() && bytes.len() > SHOWN_BYTES_MAX).then(|| shortened(bytes))
}

fn shortened(bytes: &[u8]) -> String {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)]);
    match bytes.len() > SHOWN_BYTES_MAX {
        true => format!("{start}… (only the first {SHOWN_BYTES_MAX} bytes are shown)"),
        false => start.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_payload_says_that_it_is_incomplete() {
        let longest = "x".repeat(SHOWN_BYTES_MAX);
        assert_eq!(shortened(longest.as_bytes()), longest);
        assert!(shortened("€".repeat(SHOWN_BYTES_MAX).as_bytes()).ends_with("4096 bytes are shown)"));
    }
}
