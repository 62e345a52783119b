//! Converts trace contexts to and from the spans of `tracing-opentelemetry`.

use super::TraceContext;
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

pub(super) fn current() -> Option<TraceContext> {
    let context = Span::current().context();
    let span = context.span();
    let ids = Some(span.span_context()).filter(|ids| ids.is_valid())?;
    let traceparent = format!("00-{}-{}-{:02x}", ids.trace_id(), ids.span_id(), u8::from(ids.is_sampled()));
    TraceContext::new(&traceparent, &ids.trace_state().header()).ok()
}

pub(super) fn set_parent(span: &Span, parent: &TraceContext) {
    if let Some(parent) = remote(parent) {
        // This fails only if the span is disabled or the subscriber has no OpenTelemetry layer.
        let _ = span.set_parent(Context::new().with_remote_span_context(parent));
    }
}

fn remote(context: &TraceContext) -> Option<SpanContext> {
    let mut fields = context.traceparent().split('-').skip(1);
    let (trace, span) = (TraceId::from_hex(fields.next()?).ok()?, SpanId::from_hex(fields.next()?).ok()?);
    let flags = TraceFlags::new(u8::from_str_radix(fields.next()?, 16).ok()?) & TraceFlags::SAMPLED;
    Some(SpanContext::new(trace, span, flags, true, context.tracestate().parse().unwrap_or_default()))
}
