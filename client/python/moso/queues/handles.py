"""Follows and controls a job that has been enqueued."""

from __future__ import annotations

import json
from datetime import datetime
from typing import TYPE_CHECKING, Any

from ..awaitables import awaitable, blocking
from ..options import TIMESTAMP_MIN, Duration
from .options import encode

if TYPE_CHECKING:
    from .. import _native
    from .._native import Request


class JobHandle:
    """An enqueued job, with its `id` and `kind`. `is_duplicate` is true if it already existed with the same unique key."""

    def __init__(self, queue: _native.Queue, kind: str, id: int, task_id: int | None = None, is_duplicate: bool = False) -> None:
        self._queue, self.kind, self.id, self._task_id, self.is_duplicate = queue, kind, id, task_id, is_duplicate

    def __repr__(self) -> str:
        return f"<moso.JobHandle {self.id}, kind {self.kind!r}>"

    @property
    def _key(self) -> _native.JobKey:
        return self.kind, self.id, self._task_id

    @property
    def task_id(self) -> int:
        """The ID of the task that contains the job. A handle from `Queue.job` blocks once to ask the cluster."""
        if self._task_id is None:
            self._task_id = self._queue.task_id(self._key).wait()
        return self._task_id

    @blocking
    def output(self, timeout: float | None = None) -> Request[Any]:
        """Waits until the job has ended, and returns what its handler returned.

        Raises `JobFailed` if the job failed or was cancelled, and `TimeoutError` after `timeout` seconds.
        """

        def decode(output: str | None) -> Any:
            if output is None:
                raise TimeoutError(f"no output from job {self.id} within {timeout} s")
            return json.loads(output)

        return self._queue.output(self._key, timeout).then(decode)

    @blocking
    def status(self) -> Request[dict[str, Any]]:
        """Returns the job's `state`, `attempt`, `progress` and `last_error`."""
        return self._queue.status(self._key).then(json.loads)

    @blocking
    def cancel(self) -> Request[None]:
        """Cancels the job, unless it has already ended."""
        return self._queue.cancel(self._key)

    @blocking
    def retry(self) -> Request[bool]:
        """Runs a failed or cancelled job again, or ends the delay before its retry. Returns whether there was anything to do."""
        return self._queue.retry(self._key)

    @blocking
    def reschedule(self, when: Duration | datetime) -> Request[None]:
        """Sets the earliest start of a job that no worker has: to a time, or to a delay from now."""
        if isinstance(when, (int, float)) and when > TIMESTAMP_MIN:
            raise ValueError(f"{when} looks like a Unix time, but a number is a delay in seconds: pass a datetime")
        return self._queue.reschedule(self._key, encode({"run_at" if isinstance(when, datetime) else "delay": when}))

    @blocking
    def payload(self) -> Request[Any]:
        """Returns the job's payload. Raises `LookupError` if the cluster no longer keeps it, as after a success."""

        def decode(payload: str | None) -> Any:
            if payload is None:
                raise LookupError(f"the payload of job {self.id} is no longer stored")
            return json.loads(payload)

        return self._queue.payload(self._key).then(decode)

    @blocking
    def delete(self, *, force: bool = False) -> Request[None]:
        """Deletes a job that has ended, with its payload and output.

        `force` deletes it even if it cannot be written to the history. It may then be missing from it for good.
        """
        return self._queue.delete(self._key, force)

    output_async = awaitable(output)
    status_async = awaitable(status)
    cancel_async = awaitable(cancel)
    retry_async = awaitable(retry)
    reschedule_async = awaitable(reschedule)
    payload_async = awaitable(payload)
    delete_async = awaitable(delete)
