//! Carries a W3C trace context from the code that enqueues a job to the job's span.

#[cfg(feature = "opentelemetry")]
mod otel;

use crate::error::{Error, Result};
use crate::worker::job::Job;
use moso_proto::v1;
use std::sync::Arc;
use tracing::{Instrument as _, Span};

tokio::task_local! {
    /// The context of the job whose handler is running.
    static INHERITED: Option<TraceContext>;
}

/// A position in a distributed trace, as the headers of [W3C Trace Context](https://www.w3.org/TR/trace-context/).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext(Arc<v1::TraceContext>);

impl TraceContext {
    /// Parses the values of the `traceparent` and `tracestate` headers. The second may be empty. As the standard allows,
    /// it is discarded if it is longer than 512 bytes or not printable ASCII.
    ///
    /// # Errors
    /// [`Code::Invalid`](crate::Code::Invalid) if `traceparent` is malformed.
    pub fn new(traceparent: &str, tracestate: &str) -> Result<Self> {
        let mut headers = v1::TraceContext {
            traceparent: as_version_00(traceparent.trim().to_ascii_lowercase()),
            tracestate: tracestate.to_owned(),
        };
        if headers.check().is_err() {
            headers.tracestate.clear();
            headers.check().map_err(|(code, message)| Error::Refused { code, message })?;
        }
        Ok(TraceContext(Arc::new(headers)))
    }

    /// The context that new jobs get by default. With the cargo feature `opentelemetry`, it is that of the current
    /// `tracing` span. Failing that, it is that of the job whose handler is running in this task.
    pub fn current() -> Option<Self> {
        #[cfg(feature = "opentelemetry")]
        if let Some(context) = otel::current() {
            return Some(context);
        }
        INHERITED.try_with(Clone::clone).ok().flatten()
    }

    /// The value of the `traceparent` header.
    pub fn traceparent(&self) -> &str {
        &self.0.traceparent
    }

    /// The value of the `tracestate` header, which may be empty.
    pub fn tracestate(&self) -> &str {
        &self.0.tracestate
    }

    /// The ID of the trace, as 32 hexadecimal digits.
    pub fn trace_id(&self) -> &str {
        &self.0.traceparent[3..35]
    }

    pub(crate) fn of_job(job: &Job) -> Option<Self> {
        job.trace_context.as_ref().and_then(|sent| Self::new(&sent.traceparent, &sent.tracestate).ok())
    }

    pub(super) fn to_message(&self) -> v1::TraceContext {
        (*self.0).clone()
    }
}

/// Later versions may append fields and define flags. The standard says to pass on only what version 00 has.
fn as_version_00(traceparent: String) -> String {
    let byte = |hex: &str| u8::from_str_radix(hex, 16).ok().filter(|_| hex.len() == 2 && !hex.starts_with('+'));
    let mut fields = traceparent.split('-');
    let [version, trace, span, flags] = [(); 4].map(|()| fields.next().unwrap_or_default());
    match (byte(version), byte(flags)) {
        (Some(0x01..=0xfe), Some(flags)) => format!("00-{trace}-{span}-{:02x}", flags & 1),
        _ => traceparent,
    }
}

/// The span of one attempt, and the context that jobs enqueued by its handler inherit.
#[derive(Clone)]
pub(crate) struct JobTrace {
    span: Span,
    context: Option<TraceContext>,
}

impl JobTrace {
    pub fn new(kind: &str, job: &Job) -> Self {
        let context = TraceContext::of_job(job);
        // A job belongs to its submitter's trace, not to a span that lasts as long as the worker.
        let span = tracing::info_span!(
            parent: None,
            "job",
            kind,
            id = job.id,
            attempt = job.attempt,
            queue = job.queue.as_str(),
            trace_id = context.as_ref().map(TraceContext::trace_id),
        );
        Self::link(span, context)
    }

    fn link(span: Span, context: Option<TraceContext>) -> Self {
        #[cfg(feature = "opentelemetry")]
        if let Some(context) = &context {
            otel::set_parent(&span, context);
        }
        JobTrace { span, context }
    }

    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        INHERITED.scope(self.context, future).instrument(self.span)
    }

    pub fn sync_scope<T>(self, run: impl FnOnce() -> T) -> T {
        self.span.in_scope(|| INHERITED.sync_scope(self.context, run))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn headers_are_normalized_or_refused() {
        let context = TraceContext::new(&format!(" {}", PARENT.to_uppercase()), &"x".repeat(513)).unwrap();
        assert_eq!((context.traceparent(), context.tracestate()), (PARENT, ""));
        assert_eq!(context.trace_id(), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert!(TraceContext::new(&PARENT[1..], "a=b").is_err());
    }

    #[test]
    fn only_a_later_version_may_have_more_fields() {
        let extended = |version: &str| TraceContext::new(&format!("{version}{}-more", &PARENT[2..]), "");
        assert_eq!(extended("cc").unwrap().traceparent(), PARENT);
        assert!(extended("00").is_err() && extended("ff").is_err());
    }

    #[tokio::test]
    async fn a_context_is_inherited_only_inside_its_handler() {
        let context = Some(TraceContext::new(PARENT, "a=b").unwrap());
        let trace = JobTrace::link(Span::none(), context.clone());
        assert_eq!(trace.clone().scope(async { TraceContext::current() }).await, context);
        assert_eq!(trace.sync_scope(TraceContext::current), context);
        assert_eq!(TraceContext::current(), None);
    }

    /// The default tracer creates no IDs of its own, so each span reports the context of its parent.
    #[cfg(feature = "opentelemetry")]
    #[test]
    fn a_context_passes_through_opentelemetry_spans() {
        use tracing_subscriber::layer::SubscriberExt as _;
        let _guard =
            tracing::subscriber::set_default(tracing_subscriber::registry().with(tracing_opentelemetry::layer()));
        let context = Some(TraceContext::new(PARENT, "a=b,c=d").unwrap());
        let job = JobTrace::link(tracing::info_span!("job"), context.clone()).span;
        assert_eq!(tracing::info_span!(parent: &job, "child").in_scope(TraceContext::current), context);
        assert_eq!(tracing::info_span!("unrelated").in_scope(TraceContext::current), None);
    }
}
