"""What a handler knows about its job."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING

from ..awaitables import awaitable, blocking
from ..threads import RunningJob

if TYPE_CHECKING:
    from .. import _native
    from .._native import Request, TraceContext
    from .queue import Queue


class Context(RunningJob):
    """The second argument of a handler.

    Attributes:
        job_id: It is the same in every attempt, so it can serve as an idempotency key.
        task_id: The task that contains the job.
        kind: The name of the job's kind.
        queue_name: The queue that the job came from.
        attempt: It starts at 1 and rises with every lease, so it can serve as a fencing token.
        is_last_attempt: Whether a failure would be final.
        timeout: How long this attempt may run in total, if the job has a timeout.
        trace_context: The context with which the job was enqueued, if any.
    """

    _leased: _native.Context
    job_id: int
    task_id: int
    kind: str
    queue_name: str
    attempt: int
    is_last_attempt: bool
    trace_context: TraceContext | None

    def __init__(self, leased: _native.Context, home: Queue) -> None:
        self._leased, self._home = leased, home
        self.job_id, self.task_id, self.kind, self.queue_name, self.attempt, self.is_last_attempt = leased.fields()
        seconds, self.trace_context = leased.timeout(), leased.trace_context()
        self.timeout = None if seconds is None else timedelta(seconds=seconds)

    def __repr__(self) -> str:
        return f"<moso.Context of job {self.job_id}, attempt {self.attempt}>"

    @property
    def queue(self) -> Queue:
        """The queue that the job came from, for enqueuing follow-up jobs with the worker's credentials."""
        from .queue import Queue

        return self._home if self._home.name == self.queue_name else Queue(self.queue_name, client=self._home.client)

    def write(self, output: str | bytes) -> None:
        """Adds to the output that `moso logs -f` shows. This only copies to a buffer, whose end is stored with the result."""
        self._leased.write(output.encode(errors="replace") if isinstance(output, str) else output)

    @blocking
    def wait_for_stop(self, timeout: float | None = None) -> Request[bool]:
        """Waits until `must_stop` is true, or for `timeout` seconds. Returns `must_stop`."""
        return self._leased.stopped(timeout)

    @blocking
    def wait_until_confirmed(self) -> Request[None]:
        """Waits until `is_confirmed` is true. Raises `moso.Error` if the job is cancelled first."""
        return self._leased.confirmed()

    wait_for_stop_async = awaitable(wait_for_stop)
    wait_until_confirmed_async = awaitable(wait_until_confirmed)
