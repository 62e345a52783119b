"""`Executor.map`. Results wait in the cluster until they are read, so a map needs no futures, and no memory for its calls."""

from __future__ import annotations

import concurrent.futures
import contextlib
import itertools
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Protocol

from . import _native, pickles
from .errors import Error
from .waiting import PATIENCE, Warner, log

if TYPE_CHECKING:
    from .digests import Digest

# Limits of the jobs that are submitted at once. The first ones are few, so that workers begin soon.
BATCH_JOBS_FIRST = 100
BATCH_JOBS = 5_000
BATCH_BYTES = 1 << 20
# Jobs are not held back for longer by a slow input, in seconds.
BATCH_SECONDS = 0.1


class Sink(Protocol):
    def send(self, jobs: list[bytes], is_last: bool) -> Iterator[tuple[int, int]]:
        """Submits jobs with these arguments, and yields the ranges of their numbers."""

    def has_read(self, job: int) -> None: ...

    def cancel(self) -> None: ...


class Plain:
    """A task for each batch."""

    def __init__(self, client: _native.Client, calls: _native.Calls, name: str, function: bytes) -> None:
        self.client, self.calls, self.name, self.function = client, calls, name, function
        # With their last jobs.
        self.tasks: deque[tuple[int, int]] = deque()
        self.files: dict[int, str] = {}

    def send(self, jobs: list[bytes], is_last: bool) -> Iterator[tuple[int, int]]:
        while jobs:
            task, first, end, files = self.calls.submit(self.name, self.function, jobs)
            self.tasks.append((task, end - 1))
            self.files.update(files)
            jobs = jobs[end - first :]
            yield first, end

    def has_read(self, job: int) -> None:
        if job == self.tasks[0][1]:
            self.tasks.popleft()
        if job in self.files:
            pickles.delete(self.client, self.files.pop(job))

    def cancel(self) -> None:
        tasks, self.tasks = [task for task, _ in self.tasks], deque()
        try:
            if tasks:
                self.client.kill([], tasks, False)
        except Error as error:
            log.warning("moso: the rest of a map may still run, as in task %d: %s", tasks[0], error)


class Named:
    """One task, which goes on whatever becomes of this process."""

    def __init__(self, task: _native.NamedMap, digest: Digest) -> None:
        self.task, self.digest = task, digest

    def send(self, jobs: list[bytes], is_last: bool) -> Iterator[tuple[int, int]]:
        yield self.task.extend(jobs, self.digest.value(), is_last)

    def has_read(self, job: int) -> None:
        pass

    def cancel(self) -> None:
        pass


class Feeder:
    """Reads the input of a map, and submits it."""

    def __init__(self, calls: Iterator[tuple[Any, ...]], chunksize: int, sink: Sink, ends: _native.InOrder) -> None:
        self.chunks = chunks(calls, chunksize)
        self.sink, self.ends = sink, ends
        self.on_chunk: Callable[[object], None] | None = None
        self.ahead: list[tuple[Any, ...]] | None = None
        self.has_peeked = self.is_done = False
        # What the input has raised. It comes after the results before it.
        self.error: Exception | None = None
        self.batch_jobs = BATCH_JOBS_FIRST
        # Jobs whose results have not been read.
        self.unread: deque[range] = deque()
        self.unread_jobs = 0

    def peek(self) -> list[tuple[Any, ...]] | None:
        """The calls of the next job. `None`: the input has ended."""
        if not self.has_peeked:
            self.has_peeked, self.ahead = True, next(self.chunks, None)
        return self.ahead

    def take(self) -> list[tuple[Any, ...]] | None:
        chunk, self.has_peeked = self.peek(), False
        if chunk is not None and self.on_chunk:
            self.on_chunk(chunk)
        return chunk

    def has_jobs(self, first: int, end: int) -> None:
        if first < end:
            self.ends.add(first, end)
            self.unread.append(range(first, end))
            self.unread_jobs += end - first

    def feed(self, most: int | None = None) -> None:
        """Submits one batch of at most so many jobs."""
        jobs: list[bytes] = []
        size, deadline = 0, time.monotonic() + BATCH_SECONDS
        most, self.batch_jobs = min(most or BATCH_JOBS, self.batch_jobs), min(BATCH_JOBS, 4 * self.batch_jobs)
        # If this is interrupted, calls that were read are lost, and the map must not go on as if they were not.
        self.is_done, self.error = True, Error("the map was interrupted while it submitted calls")
        error = None
        try:
            while len(jobs) < most and size < BATCH_BYTES and (chunk := self.peek()) is not None:
                jobs.append(pickles.of_call(chunk[0], {}) if len(chunk) == 1 else pickles.dumps(chunk))
                self.take()
                size += len(jobs[-1])
                if time.monotonic() > deadline:
                    most = 0
            # The last jobs of a named map must say that they are the last.
            if self.on_chunk:
                self.peek()
        except Exception as raised:
            error = raised
        is_last = error is None and self.has_peeked and self.ahead is None
        for first, end in self.sink.send(jobs, is_last) if jobs else ():
            self.has_jobs(first, end)
        self.is_done, self.error = is_last or error is not None, error

    def feed_all(self) -> None:
        while not self.is_done:
            self.feed()

    def has_read(self, job: int) -> None:
        self.unread_jobs -= 1
        if job == self.unread[0][-1]:
            self.unread.popleft()
        self.sink.has_read(job)


def chunks(calls: Iterator[tuple[Any, ...]], size: int) -> Iterator[list[tuple[Any, ...]]]:
    while chunk := list(itertools.islice(calls, size)):
        yield chunk


def results(
    client: _native.Client,
    feeder: Feeder,
    ahead: int | None,
    deadline: float | None,
    deletes: bool,
    on_start: Callable[[], object],
) -> Iterator[Any]:
    """The values in order. `ahead`: so many jobs are submitted before their turn. Ending early cancels the rest."""
    on_start()
    warner, job = Warner(client), 0
    try:
        while feeder.unread or not feeder.is_done:
            if not feeder.is_done and (ahead is None or 2 * feeder.unread_jobs <= ahead):
                feeder.feed(ahead and ahead - feeder.unread_jobs)
            wants_more = not feeder.is_done and (ahead is None or 2 * feeder.unread_jobs <= ahead)
            left = None if deadline is None else deadline - time.monotonic()
            # A result that is there is returned, however late it is asked for.
            wait = BATCH_SECONDS / 5 if wants_more else PATIENCE if left is None else min(PATIENCE, left if left > 0 else 1.0)
            ends = deque(feeder.ends.next(wait))
            if ends:
                warner.heard()
            elif feeder.unread:
                if deadline is not None and time.monotonic() >= deadline:
                    raise concurrent.futures.TimeoutError
                warner.waits_for(job + 1 if job + 1 in feeder.unread[0] else feeder.unread[0][0])
            while ends:
                job = ends[0][0]
                feeder.has_read(job)
                values = deque(pickles.values(client, ends.popleft(), deletes))
                while values:
                    yield values.popleft()
        if feeder.error:
            raise feeder.error
    finally:
        # In a forked child, the jobs are the parent's.
        with contextlib.suppress(Error):
            feeder.ends.add(0, 0)
            feeder.is_done = True
            feeder.sink.cancel()


def resume(feeder: Feeder, task: _native.NamedMap, digest: Digest, name: str) -> None:
    """Passes over the calls that an earlier process has submitted, if they are the same."""
    number, first, end, before, was_whole = task.state()
    feeder.on_chunk = digest.add
    if number is None:
        return
    taken = sum(feeder.take() is not None for _ in range(end - first))
    if taken < end - first or digest.value() != before:
        raise Error(
            f"task {number} is the map {name!r}, but of another function, other arguments or another chunksize: choose a new"
            f" name, or read its results with moso.task({name!r}).results()"
        )
    feeder.has_jobs(first, end)
    feeder.is_done = feeder.peek() is None
    if feeder.is_done and not was_whole:
        log.warning("moso: the map %r had more input when it was begun", name)


def begin(feeder: Feeder, ahead: int | None) -> None:
    """Submits what is due before any result is read. An input that fails at once raises here, as in the standard library."""
    try:
        if ahead is None:
            feeder.feed_all()
        deadline = time.monotonic() + BATCH_SECONDS
        while ahead and not feeder.is_done and feeder.unread_jobs < ahead and time.monotonic() < deadline:
            feeder.feed(ahead - feeder.unread_jobs)
        if feeder.error:
            raise feeder.error
    except BaseException:
        feeder.sink.cancel()
        raise


def await_all(client: _native.Client, feeder: Feeder) -> None:
    """Waits for the jobs of a map, and leaves their results to be read."""
    ends, warner, left = _native.InOrder(client), Warner(client), deque(feeder.unread)
    for jobs in left:
        ends.add(jobs.start, jobs.stop)
    while left:
        for job, _, _ in ends.next(PATIENCE):
            warner.heard()
            if rest := left.popleft()[1:]:
                left.appendleft(range(job + 1, rest.stop))
        if left:
            warner.waits_for(left[0][0])
