"""`Executor.map`. Results wait in the cluster until they are read, so a map needs no futures, and no memory for its calls."""

from __future__ import annotations

import concurrent.futures
import itertools
import os
import threading
import time
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Protocol

from . import _native, pickles, values
from .errors import Error
from .waiting import PATIENCE, Warner, log

if TYPE_CHECKING:
    from .digests import Digest
    from .work import Work

# Limits of the jobs that are submitted at once. The first ones are few, so that workers begin soon.
BATCH_JOBS_FIRST = 100
BATCH_JOBS = 5_000
BATCH_BYTES = 1 << 20
# Jobs are not held back for longer by a slow input, in seconds.
BATCH_SECONDS = 0.1


class Sink(Protocol):
    def send(self, jobs: list[bytes], is_last: bool) -> Iterator[tuple[int, int]]:
        """Submits jobs with these arguments, and yields the ranges of their numbers."""

    def has_read(self, job: int, failed: bool) -> None: ...

    def cancel(self, kills: bool) -> None:
        """Cancels the jobs that have not begun. `kills` the others too."""


class Plain:
    """A task for each batch."""

    def __init__(self, client: _native.Client, calls: _native.Calls, name: str, function: bytes) -> None:
        self.client, self.calls, self.name, self.function = client, calls, name, function
        # With their last jobs.
        self.tasks: deque[tuple[int, int]] = deque()
        # Those with arguments: by job, and after its end.
        self.files: dict[int, str] = {}
        self.used: list[str] = []

    def send(self, jobs: list[bytes], is_last: bool) -> Iterator[tuple[int, int]]:
        while jobs:
            task, first, end, files = self.calls.submit(self.name, self.function, jobs)
            self.tasks.append((task, end - 1))
            self.files.update(files)
            jobs = jobs[end - first :]
            yield first, end

    def has_read(self, job: int, failed: bool) -> None:
        if self.tasks and job == self.tasks[0][1]:
            self.tasks.popleft()
        # A call that has failed can be retried, and then needs its arguments.
        if (file := self.files.pop(job, None)) and not failed:
            self.used.append(file)
        if len(self.used) >= values.READS:
            self.delete()

    def delete(self) -> None:
        used, self.used = self.used, []
        if used:
            self.client.delete_files(used)

    def cancel(self, kills: bool) -> None:
        tasks = [task for task, _ in list(self.tasks)]
        try:
            if tasks:
                self.client.kill([], tasks, not kills)
        except Error as error:
            log.warning("moso: some of a map's jobs may still be running, for example in task %d: %s", tasks[0], error)
            return
        if kills:
            self.used += self.files.values()
            self.tasks, self.files = deque(), {}
            self.delete()


class Named:
    """One task, which goes on whatever becomes of this process."""

    def __init__(self, task: _native.NamedMap, digest: Digest) -> None:
        self.task, self.digest = task, digest

    def send(self, jobs: list[bytes], is_last: bool) -> Iterator[tuple[int, int]]:
        yield self.task.extend(jobs, self.digest.value(), is_last)

    def has_read(self, job: int, failed: bool) -> None:
        pass

    def cancel(self, kills: bool) -> None:
        pass


class Feeder:
    """Reads the input of a map, and submits it."""

    def __init__(self, calls: Iterator[tuple[Any, ...]], chunksize: int, sink: Sink, ends: _native.InOrder) -> None:
        self.chunks = chunks(calls, chunksize)
        self.sink, self.ends = sink, ends
        # Of a named map.
        self.digest: Digest | None = None
        self.ahead: list[tuple[Any, ...]] | None = None
        self.has_peeked = self.is_done = False
        # What the input has raised. It comes after the results before it.
        self.error: Exception | None = None
        self.batch_jobs = BATCH_JOBS_FIRST
        # Jobs whose results have not been read.
        self.unread: deque[range] = deque()
        self.unread_jobs = 0
        # One thread may read results while another shuts the executor down.
        self.lock = threading.RLock()

    def peek(self) -> list[tuple[Any, ...]] | None:
        """The calls of the next job. `None`: the input has ended."""
        if not self.has_peeked:
            self.has_peeked, self.ahead = True, next(self.chunks, None)
        return self.ahead

    def take(self) -> list[tuple[Any, ...]] | None:
        chunk, self.has_peeked = self.peek(), False
        if chunk is not None and self.digest:
            self.digest.add(chunk)
        return chunk

    def has_jobs(self, first: int, end: int) -> None:
        if first < end:
            self.ends.add(first, end)
            self.unread.append(range(first, end))
            self.unread_jobs += end - first

    def feed(self, most: int | None = None) -> None:
        """Submits one batch of at most so many jobs."""
        with self.lock:
            try:
                if not self.is_done:
                    self.feed_batch(most)
            except BaseException:
                # Calls that were read are lost, and the map must not go on as if they were not.
                self.is_done, self.error = True, Error("the map was interrupted while submitting calls")
                raise

    def feed_batch(self, most: int | None) -> None:
        jobs: list[bytes] = []
        size, deadline = 0, time.monotonic() + BATCH_SECONDS
        most, self.batch_jobs = min(most or BATCH_JOBS, self.batch_jobs), min(BATCH_JOBS, 4 * self.batch_jobs)
        error, classes = None, self.digest.classes if self.digest else None
        try:
            while len(jobs) < most and size < BATCH_BYTES and (chunk := self.peek()) is not None:
                jobs.append(pickles.of_call(chunk[0], {}, classes) if len(chunk) == 1 else pickles.dumps(chunk, classes))
                self.take()
                size += len(jobs[-1])
                if time.monotonic() > deadline:
                    most = 0
            # The last jobs of a named map must say that they are the last.
            if self.digest:
                self.peek()
        except Exception as raised:
            error = raised
        is_last = error is None and self.has_peeked and self.ahead is None
        for first, end in self.sink.send(jobs, is_last) if jobs else ():
            self.has_jobs(first, end)
        if is_last or error is not None:
            self.error, self.is_done = error, True

    def feed_all(self, ahead: int | None) -> None:
        """Until so many jobs are unread."""
        while not self.is_done and (ahead is None or self.unread_jobs < ahead):
            self.feed(ahead and ahead - self.unread_jobs)

    def has_read(self, job: int, failed: bool) -> None:
        self.unread_jobs -= 1
        if rest := self.unread[0][1:]:
            self.unread[0] = rest
        else:
            self.unread.popleft()
        self.sink.has_read(job, failed)


def chunks(calls: Iterator[tuple[Any, ...]], size: int) -> Iterator[list[tuple[Any, ...]]]:
    while chunk := list(itertools.islice(calls, size)):
        yield chunk


def resume(feeder: Feeder, task: _native.NamedMap, digest: Digest, name: str) -> None:
    """Passes over the calls that an earlier process has submitted, if they are the same."""
    number, first, end, before, was_whole = task.state()
    feeder.digest = digest
    if number is None:
        return
    taken = sum(feeder.take() is not None for _ in range(end - first))
    if taken < end - first or digest.value() != before:
        raise Error(
            f"the map {name!r} already exists as task {number}, which was started with {digest.difference(before)}:"
            " choose a new name, or read its results"
            f" with moso.task({name!r}).results()"
        )
    feeder.has_jobs(first, end)
    feeder.is_done = feeder.peek() is None
    if feeder.is_done and not was_whole:
        log.warning("moso: the map %r has fewer input items now than when it was first started", name)


class Results:
    """A map from its beginning to its last result."""

    def __init__(self, work: Work, feeder: Feeder, ahead: int | None) -> None:
        """`ahead`: so many jobs are submitted before their turn."""
        self.work, self.client, self.feeder, self.ahead = work, work.client, feeder, ahead
        self.is_named = isinstance(feeder.sink, Named)
        self.is_read = self.is_cancelled = False

    def begin(self) -> None:
        """Submits what is due before any result is read. An input that fails there raises, as in the standard library."""
        try:
            self.feeder.feed_all(self.ahead)
            if self.feeder.error:
                raise self.feeder.error
        except BaseException:
            self.feeder.sink.cancel(kills=True)
            raise
        self.work.maps[self] = None

    def read(self, deadline: float | None) -> Iterator[Any]:
        """The values in order. Ending early cancels the rest."""
        self.is_read = True
        feeder, warner = self.feeder, Warner(self.client)
        try:
            while feeder.unread or not feeder.is_done:
                for end in values.fetch(self.client, self.next_ends(deadline, warner), not self.is_named):
                    feeder.has_read(end[0], failed=values.has_failed(end))
                    if self.is_cancelled and values.is_cancelled(end):
                        raise concurrent.futures.CancelledError
                    returned = deque(values.unpickled(end))
                    del end
                    while returned:
                        yield returned.popleft()
            if feeder.error:
                raise feeder.error
        finally:
            self.work.maps.pop(self, None)
            # In a forked child, the jobs are the parent's.
            if self.work.pid == os.getpid():
                self.cancel(kills=True)

    def wants_more(self) -> bool:
        return not self.feeder.is_done and (self.ahead is None or 2 * self.feeder.unread_jobs <= self.ahead)

    def next_ends(self, deadline: float | None, warner: Warner) -> list[_native.End]:
        feeder = self.feeder
        if self.wants_more():
            feeder.feed(self.ahead and self.ahead - feeder.unread_jobs)
        left = None if deadline is None else deadline - time.monotonic()
        # A result that is there is returned, however late it is asked for.
        is_late = left is not None and left <= 0
        wait = 1.0 if is_late else BATCH_SECONDS / 5 if self.wants_more() else min(PATIENCE, left or PATIENCE)
        ends = feeder.ends.next(wait)
        if ends:
            warner.heard()
        elif feeder.unread:
            if deadline is not None and time.monotonic() >= deadline:
                raise concurrent.futures.TimeoutError
            warner.waits_for(feeder.unread[0][0])
        return ends

    def cancel(self, kills: bool) -> None:
        self.is_cancelled = not self.is_named
        if not self.feeder.is_done:
            self.feeder.is_done, self.feeder.error = True, concurrent.futures.CancelledError()
        self.feeder.sink.cancel(kills)
        if self.is_named:
            self.work.maps.pop(self, None)

    def finish(self, submits: bool, waits_if_named: bool) -> None:
        feeder, waited = self.feeder, 0
        submits = submits and not feeder.is_done
        while True:
            if waits_if_named or not self.is_named:
                ranges = list(feeder.unread)[waited:]
                waited += len(ranges)
                await_all(self.client, ranges)
            if feeder.is_done or self.is_read or not submits:
                break
            feeder.feed_all(feeder.unread_jobs + max(self.ahead or 0, BATCH_JOBS))
        if submits and feeder.error and not self.is_read:
            raise feeder.error


def await_all(client: _native.Client, ranges: list[range]) -> None:
    """Waits for jobs, and leaves their results to be read."""
    ends, warner, left = _native.InOrder(client), Warner(client), deque(ranges)
    for jobs in left:
        ends.add(jobs.start, jobs.stop)
    while left:
        for job, _, _ in ends.next(PATIENCE):
            warner.heard()
            if rest := left.popleft()[1:]:
                left.appendleft(range(job + 1, rest.stop))
        if left:
            warner.waits_for(left[0][0])
