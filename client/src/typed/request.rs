//! Submits payloads as one task. Single and bulk enqueueing share this code.

use super::kind::JobKind;
use super::options::JobOptions;
use super::queue::Queue;
use super::trace::TraceContext;
use crate::Submission;
use crate::error::{Error, Result};
use crate::net::submission_id::SubmissionId;
use bytes::Bytes;
use moso_proto::v1::{SubmitReply, TaskSpec};
use moso_proto::{Code, level, setting};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The settings of one call, as opposed to the [`JobOptions`] that a kind or a schedule can have too.
#[derive(Debug)]
pub(super) struct Request {
    pub queue: Queue,
    /// Replaces [`JobKind::NAME`].
    pub kind: Option<String>,
    /// The earliest start, as the time since the Unix epoch.
    pub not_before: Duration,
    pub unique_key: Option<String>,
    pub trace: Option<TraceContext>,
}

/// Defines the setters of a builder's field `request`.
macro_rules! request_setters {
    () => {
        /// Delays the start by at least this long from now.
        pub fn delay(mut self, delay: std::time::Duration) -> Self {
            self.request.start_after(std::time::SystemTime::now(), delay);
            self
        }

        /// Delays the start until this time. A time in the past causes no delay.
        pub fn run_at(mut self, time: impl Into<std::time::SystemTime>) -> Self {
            self.request.start_after(time.into(), std::time::Duration::ZERO);
            self
        }

        /// Sets the trace context, instead of [`TraceContext::current`](crate::TraceContext::current). The cluster
        /// must have feature level 9.
        pub fn trace_context(mut self, context: $crate::TraceContext) -> Self {
            self.request.trace = Some(context);
            self
        }
    };
}
pub(super) use request_setters;

impl Request {
    pub fn new(queue: &Queue) -> Self {
        // The caller has not asked for this context, so it must not make an older cluster refuse the job.
        let trace = TraceContext::current().filter(|_| queue.client.pool().feature_level() >= level::TYPED_JOBS);
        Request { queue: queue.clone(), kind: None, not_before: Duration::ZERO, unique_key: None, trace }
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
            let task = Submission::sharing_id(self.spec::<K>(options)?, id.clone());
            let submission = payloads.iter().cloned().fold(task, Submission::job);
            match self.queue.client.submit(submission).await {
                Err(Error::Refused { code: Code::NotFound, .. }) if may_create => may_create = false,
                Err(Error::Refused { code: Code::TooLarge, message })
                    if message.contains(setting::BODY_BYTES_MAX.name) =>
                {
                    return Err(too_large::<K>(&message));
                }
                reply => return reply,
            }
            Box::pin(self.queue.ensure()).await?;
        }
    }

    fn spec<K: JobKind>(&self, options: &JobOptions) -> Result<TaskSpec> {
        if self.unique_key.as_deref() == Some("") {
            return Err(Error::invalid("the unique key of a job must not be empty"));
        }
        Ok(TaskSpec {
            not_before_ms: self.not_before.as_millis().try_into().unwrap_or(u64::MAX),
            unique_key: self.unique_key.clone().unwrap_or_default(),
            trace_context: self.trace.as_ref().map(TraceContext::to_message),
            ..self.queue.spec(self.kind.as_deref().unwrap_or(K::NAME), options)?
        })
    }
}

/// Encodes a job, and refuses a payload that no cluster accepts. Only the nodes know this cluster's own limit.
pub(super) fn payload<K: JobKind>(job: &K) -> Result<Bytes> {
    let payload = super::json::encode(job).map_err(|error| {
        Error::invalid(format!("cannot encode the payload of a {:?} job as JSON: {error}", K::NAME))
    })?;
    let (bytes, limit) = (payload.len() as u64, &setting::BODY_BYTES_MAX);
    if bytes > limit.max {
        return Err(too_large::<K>(&format!(
            "it is {bytes} bytes, but the setting {} allows {} by default and {} at most",
            limit.name, limit.default, limit.max
        )));
    }
    Ok(payload.into())
}

fn too_large<K: JobKind>(detail: &str) -> Error {
    let message = format!(
        "the payload of a {:?} job is too large: {detail}; store the data elsewhere and enqueue a reference to it",
        K::NAME
    );
    Error::Refused { code: Code::TooLarge, message }
}
