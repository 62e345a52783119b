//! Submits payloads as one task. Single and bulk enqueueing share this code.

use super::kind::JobKind;
use super::options::JobOptions;
use super::queue::Queue;
use super::trace::TraceContext;
use crate::Submission;
use crate::error::{Error, Result};
use crate::net::submission_id::SubmissionId;
use bytes::Bytes;
use moso_proto::v1::{JobSpec, SubmitReply, TaskSpec};
use moso_proto::{Code, setting};
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A longer delay is a mistake, such as a Unix time in milliseconds that was read as seconds.
const DELAY_YEARS_MAX: u64 = 100;
/// A year of 365.25 days.
const YEAR_S: u64 = 31_557_600;

/// The settings of one call, as opposed to the [`JobOptions`] that a kind or a schedule can have too.
#[derive(Debug)]
pub(super) struct Request {
    pub queue: Queue,
    /// Replaces [`JobKind::NAME`].
    pub kind: Option<String>,
    /// The earliest start, as the time since the Unix epoch.
    pub not_before: Duration,
    pub unique_key: Option<String>,
    pub is_unique_until_started: bool,
    pub trace: Option<TraceContext>,
}

/// Defines the setters of a builder's field `request`.
macro_rules! request_setters {
    () => {
        /// Delays the start by at least this long from now. A delay of more than 100 years is refused.
        pub fn delay(mut self, delay: std::time::Duration) -> Self {
            self.request.start_after(std::time::SystemTime::now(), delay);
            self
        }

        /// Delays the start until this time. A time in the past causes no delay, and one more than 100 years ahead is
        /// refused.
        pub fn run_at(mut self, time: impl Into<std::time::SystemTime>) -> Self {
            self.request.start_after(time.into(), std::time::Duration::ZERO);
            self
        }

        /// Sets the trace context, instead of [`TraceContext::current`](crate::TraceContext::current).
        pub fn trace_context(mut self, context: $crate::TraceContext) -> Self {
            self.request.trace = Some(context);
            self
        }
    };
}
pub(super) use request_setters;

impl Request {
    pub fn new(queue: &Queue) -> Self {
        Request {
            queue: queue.clone(),
            kind: None,
            not_before: Duration::ZERO,
            unique_key: None,
            is_unique_until_started: false,
            trace: TraceContext::current(),
        }
    }

    pub fn start_after(&mut self, time: SystemTime, delay: Duration) {
        self.not_before = time.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_add(delay);
    }

    /// Looks for the queue only after a refusal, so that the usual case costs a single submission.
    pub async fn submit<K: JobKind>(
        &self,
        options: &JobOptions,
        payloads: &[Bytes],
        id: &Arc<SubmissionId>,
    ) -> Result<SubmitReply> {
        let mut may_create = true;
        loop {
            match self.queue.client.submit(self.submission::<K>(options, payloads, id)?).await {
                Err(Error::Refused { code: Code::NotFound, .. }) if may_create => may_create = false,
                reply => return reply,
            }
            Box::pin(self.queue.ensure()).await?;
        }
    }

    fn submission<K: JobKind>(
        &self,
        options: &JobOptions,
        payloads: &[Bytes],
        id: &Arc<SubmissionId>,
    ) -> Result<Submission> {
        let mut task = Submission::sharing_id(self.spec::<K>(options)?, id.clone());
        task.unless_waiting = self.is_unique_until_started;
        Ok(task.jobs(payloads.iter().map(|body| JobSpec { body: body.clone(), ..JobSpec::default() }).collect()))
    }

    fn spec<K: JobKind>(&self, options: &JobOptions) -> Result<TaskSpec> {
        if self.unique_key.as_deref() == Some("") {
            return Err(Error::invalid("the unique key of a job must not be empty"));
        }
        Ok(TaskSpec {
            not_before_ms: start_ms(self.not_before)?,
            unique_key: self.unique_key.clone().unwrap_or_default(),
            trace_context: self.trace.as_ref().map(TraceContext::to_message),
            ..self.queue.spec(self.kind.as_deref().unwrap_or(K::NAME), options)?
        })
    }
}

/// Converts the earliest start to Unix milliseconds, unless it is too far ahead.
pub(super) fn start_ms(not_before: Duration) -> Result<u64> {
    if not_before.is_zero() {
        return Ok(0);
    }
    let delay_s = not_before.saturating_sub(UNIX_EPOCH.elapsed().unwrap_or_default()).as_secs();
    if delay_s > DELAY_YEARS_MAX * YEAR_S {
        return Err(Error::invalid(format!(
            "the job would start in about {} years, which exceeds the limit of {DELAY_YEARS_MAX} years: check the unit of \
             its delay or start time",
            delay_s.div_ceil(YEAR_S)
        )));
    }
    Ok(not_before.as_millis().try_into().unwrap_or(u64::MAX))
}

pub(super) fn payload<K: JobKind>(job: &K) -> Result<Bytes> {
    let mut buffer = Vec::with_capacity(128);
    append_payload(&mut buffer, job, "the job")?;
    Ok(buffer.into())
}

/// Encodes a job, and refuses a payload that no cluster accepts. Only the nodes know this cluster's own limit.
pub(super) fn append_payload(buffer: &mut Vec<u8>, job: &impl JobKind, which: impl Display) -> Result<()> {
    let start = buffer.len();
    super::json::append(buffer, job)
        .map_err(|error| Error::invalid(format!("cannot encode the payload of {which} as JSON: {error}")))?;
    let (bytes, limit) = ((buffer.len() - start) as u64, &setting::BODY_BYTES_MAX);
    if bytes > limit.max {
        let message = format!(
            "the payload of {which} is too large: it is {bytes} bytes, but the setting {} allows {} by default and {} at \
             most; store the data elsewhere and enqueue a reference to it",
            limit.name, limit.default, limit.max
        );
        return Err(Error::Refused { code: Code::TooLarge, message });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_too_far_ahead_is_refused() {
        let (now, year) = (UNIX_EPOCH.elapsed().unwrap(), Duration::from_secs(YEAR_S));
        for start in [Duration::ZERO, year, now + year * 99] {
            assert_eq!(u128::from(start_ms(start).unwrap()), start.as_millis());
        }
        for start in [now + year * 101, now * 1_000, Duration::MAX] {
            assert!(start_ms(start).unwrap_err().to_string().contains("the limit of 100 years"));
        }
    }
}
