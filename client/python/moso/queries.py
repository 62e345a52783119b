"""Counts, lists, retries and deletes the jobs of a queue."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterator, Sequence
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any

from . import _native
from .awaitables import awaitable, blocking

if TYPE_CHECKING:
    from ._native import Request

# The number of jobs that an iteration reads at once.
PAGE = 1000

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

    `for` and `async for` yield the rows of `list`, and fetch them as they are read.

    `retry`, `cancel` and `delete` return the number of changed `jobs`, the numbers of `skipped` jobs by reason, and
    whether a node failure has `interrupted` the counting.
    """

    def __init__(self, queue: _native.Queue, kind: str | None, state: str | Sequence[str] | None, failure: str | None) -> None:
        words = state.split(",") if isinstance(state, str) else state
        self._queue, self._conditions = queue, json.dumps([kind, words, failure])

    @blocking
    def count(self) -> Request[int]:
        """Counts the jobs. This reads the finished jobs and those of a `failure`, but no others."""
        return self._queue.count_jobs(self._conditions)

    @blocking
    def list(self, limit: int | None = None) -> Request[Rows]:
        """Returns each job's `id`, `kind`, `owner`, `created` and `ended`, with the keys of `JobHandle.status`."""
        return self._queue.list_jobs(self._conditions).next(limit).then(decode_rows)

    @blocking
    def failures(self) -> Request[Rows]:
        """Groups the failed jobs by their error. Returns the `failure`, `jobs` and `last_job` of the 1,000 largest groups."""
        return self._queue.failures(self._conditions).then(decode_rows)

    @blocking
    def retry(self) -> Request[dict[str, Any]]:
        """Runs the failed and cancelled jobs again, each once, and ends the delay of those that await a retry."""
        return self._queue.retry_jobs(self._conditions).then(json.loads)

    @blocking
    def cancel(self) -> Request[dict[str, Any]]:
        """Cancels the jobs that have not ended."""
        return self._queue.cancel_jobs(self._conditions).then(json.loads)

    @blocking
    def delete(self, *, force: bool = False) -> Request[dict[str, Any]]:
        """Deletes the jobs that have ended, with their payloads and outputs.

        `force` also deletes jobs that cannot be written to the history. They may then be missing from it for good.
        """
        return self._queue.delete_jobs(self._conditions, force).then(json.loads)

    count_async = awaitable(count)
    list_async = awaitable(list)
    failures_async = awaitable(failures)
    retry_async = awaitable(retry)
    cancel_async = awaitable(cancel)
    delete_async = awaitable(delete)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        listing = self._queue.list_jobs(self._conditions)
        while page := _next_page(listing):
            yield from page

    async def __aiter__(self) -> AsyncIterator[dict[str, Any]]:
        listing = self._queue.list_jobs(self._conditions)
        while page := await _next_page_async(listing):
            for job in page:
                yield job


@blocking
def _next_page(listing: _native.Listing) -> Request[Rows]:
    return listing.next(PAGE).then(decode_rows)


_next_page_async = awaitable(_next_page)
