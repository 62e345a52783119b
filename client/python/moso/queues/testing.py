"""Stand-ins for a cluster and for a leased job, for unit tests."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any

from .. import _native
from ..client import unconnected
from ..options import Duration
from .context import Context
from .options import duration
from .queue import Queue


@dataclass(frozen=True)
class Enqueued:
    """A job that a `TestQueue` has recorded. The payload is decoded from the JSON that a worker would get."""

    id: int
    kind: str
    payload: Any
    run_at: datetime | None
    unique_key: str | None
    priority: int
    max_attempts: int
    queue: str = field(default="", compare=False)


class TestQueue(Queue):
    """A `Queue` that records its jobs, and those of other queues with its `client`. They never run, and all other calls fail."""

    # Keeps pytest from collecting the class.
    __test__ = False

    def __init__(self, name: str = "test") -> None:
        self._recorder = _native.Recorder()
        super().__init__(name, client=unconnected(self._recorder.client()))

    def enqueued(self, kind: str | None = None) -> list[Enqueued]:
        """Returns the jobs of one kind or of all, in the order in which they were enqueued."""
        jobs = []
        for id, name, payload, start, key, priority, attempts, queue in sorted(self._recorder.enqueued()):
            run_at = None if start is None else datetime.fromtimestamp(start, timezone.utc)
            jobs.append(Enqueued(id, name, json.loads(payload), run_at, key, priority, attempts, queue))
        return [job for job in jobs if kind in (None, job.kind)]


class TestJob:
    """Provides the `context` with which a test can call a handler. The jobs that this enqueues are recorded in `queue`."""

    __test__ = False

    def __init__(self, *, id: int = 1, attempt: int = 1, is_last_attempt: bool = False, timeout: Duration | None = None) -> None:
        self._native = _native.TestJob(id, attempt, is_last_attempt, None if timeout is None else duration(timeout))
        self.queue = TestQueue()
        self.context = Context(self._native.context(), self.queue)

    def cancel(self) -> None:
        """Makes `context.must_stop` true."""
        self._native.cancel()

    @property
    def progress(self) -> tuple[int, int, str] | None:
        """The arguments of the last call of `context.set_progress`."""
        return self._native.progress()
