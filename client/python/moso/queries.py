"""Counts, lists, retries and deletes the jobs of a queue."""

from __future__ import annotations

import json
from datetime import datetime, timezone
from typing import Any, Literal, get_args

from . import _native

State = Literal["scheduled", "retrying", "waiting", "held", "ready", "running", "finished", "failed", "cancelled", "closed"]
Rows = list[dict[str, Any]]


def decode_rows(text: str) -> Rows:
    """Decodes a JSON list whose objects may contain Rust's `SystemTime`."""

    def convert(fields: dict[str, Any]) -> object:
        if "secs_since_epoch" not in fields:
            return fields
        return datetime.fromtimestamp(fields["secs_since_epoch"] + fields["nanos_since_epoch"] / 1e9, timezone.utc)

    return list(json.loads(text, object_hook=convert))


class JobQuery:
    """Some jobs of a queue, which each method finds anew. `Queue.jobs` creates it.

    `retry`, `cancel` and `delete` return the number of changed `jobs`, the numbers of `skipped` jobs by reason, and
    whether a node failure has `interrupted` the counting.
    """

    def __init__(self, queue: _native.Queue, kind: str | None, state: State | None, failure: str | None) -> None:
        if state is not None and state not in get_args(State):
            raise ValueError(f"unknown state {state!r}: use one of {', '.join(get_args(State))}")
        self._queue, self._conditions = queue, json.dumps([kind, state, failure])

    def count(self) -> int:
        """Counts the jobs. This reads the finished jobs and those of a `failure`, but no others."""
        return self._queue.count_jobs(self._conditions)

    def list(self, limit: int | None = None) -> Rows:
        """Returns each job's `id`, `kind`, `owner`, `created` and `ended`, with the keys of `JobHandle.status`."""
        return decode_rows(self._queue.list_jobs(self._conditions, limit))

    def failures(self) -> Rows:
        """Groups the failed jobs by their error. Returns the `failure`, `jobs` and `last_job` of the 1,000 largest groups."""
        return decode_rows(self._queue.failures(self._conditions))

    def retry(self) -> dict[str, Any]:
        """Runs the failed and cancelled jobs again, each once, and ends the delay of those that await a retry."""
        return dict(json.loads(self._queue.retry_jobs(self._conditions)))

    def cancel(self) -> dict[str, Any]:
        """Cancels the jobs that have not ended."""
        return dict(json.loads(self._queue.cancel_jobs(self._conditions)))

    def delete(self, *, force: bool = False) -> dict[str, Any]:
        """Deletes the jobs that have ended, with their payloads and outputs.

        `force` also deletes jobs that cannot be written to the history. They may then be missing from it for good.
        """
        return dict(json.loads(self._queue.delete_jobs(self._conditions, force)))
