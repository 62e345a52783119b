"""Carries a trace context from the code that enqueues a job to its handler, and on to the jobs that this enqueues.

OpenTelemetry takes part only if the program has imported it, so that the package does not depend on it.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING

from .._native import TraceContext
from ..errors import RetryAfter

if TYPE_CHECKING:
    from .context import Context

_OPENTELEMETRY = "opentelemetry.trace"
_NO_SPAN = contextlib.nullcontext()

# That of the job whose handler is running. Each attempt has its own context variables, so it is never reset.
_inherited: ContextVar[TraceContext | None] = ContextVar("moso_trace_context", default=None)


def current() -> TraceContext | None:
    """The context that new jobs get by default."""
    if _OPENTELEMETRY in sys.modules:
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        headers: dict[str, str] = {}
        TraceContextTextMapPropagator().inject(headers)
        if headers:
            return TraceContext(**headers)
    return _inherited.get()


def enter(job: Context) -> contextlib.AbstractContextManager[None]:
    """Makes the job's context the current one, and returns the span of its attempt."""
    _inherited.set(job.trace_context)
    return _span(job) if _OPENTELEMETRY in sys.modules else _NO_SPAN


@contextlib.contextmanager
def _span(job: Context) -> Iterator[None]:
    from opentelemetry import trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    sent = job.trace_context
    # A job belongs to its submitter's trace, not to a span that lasts as long as the worker.
    headers = {"traceparent": sent.traceparent, "tracestate": sent.tracestate} if sent else {}
    with trace.get_tracer("moso").start_as_current_span(
        "job",
        context=TraceContextTextMapPropagator().extract(headers),
        kind=trace.SpanKind.CONSUMER,
        attributes={"kind": job.kind, "id": job.job_id, "attempt": job.attempt, "queue": job.queue_name},
        record_exception=False,
        set_status_on_exception=False,
    ) as span:
        try:
            yield
        except BaseException as error:
            if not isinstance(error, RetryAfter):
                span.record_exception(error)
                span.set_status(trace.StatusCode.ERROR)
            raise
