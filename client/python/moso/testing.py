"""A stand-in for a cluster, for unit tests of code that enqueues jobs."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any

from . import _native
from .queues import Queue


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


class TestQueue(Queue):
    """A `Queue` that records its jobs. They never run, and all methods that need a cluster raise an error."""

    # Keeps pytest from collecting the class.
    __test__ = False

    def __init__(self, name: str = "test") -> None:
        self.name, self._native = name, _native.Queue.test(name)

    def _cluster(self) -> _native.Client:
        raise ValueError("a test queue only records enqueued jobs: this call needs a cluster")

    def enqueued(self, kind: str | None = None) -> list[Enqueued]:
        """Returns the jobs of one kind or of all, in the order in which they were enqueued."""
        jobs = []
        for id, name, payload, start, key, priority, attempts in sorted(self._native.enqueued()):
            run_at = None if start is None else datetime.fromtimestamp(start, timezone.utc)
            jobs.append(Enqueued(id, name, json.loads(payload), run_at, key, priority, attempts))
        return [job for job in jobs if kind in (None, job.kind)]
