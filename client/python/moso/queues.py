"""Jobs with a kind and a JSON payload, which Python and Rust programs can enqueue and run for each other."""

from __future__ import annotations

import functools
import json
import math
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import Any, TypeVar, Union

from . import _native
from .client import Client, native
from .periodic import Missed, Overlap, Schedule, encode_timing
from .queries import JobQuery, Rows, State, decode_rows
from .threads import RunningJob, ThreadedWorker, check_regular, summary
from .waiting import log

Duration = Union[str, float, timedelta]
Handler = Callable[[Any, "Context"], object]
H = TypeVar("H", bound=Handler)
Middleware = Callable[[Any, "Context", Handler], object]
M = TypeVar("M", bound=Middleware)


def _duration(time: Duration) -> str:
    if isinstance(time, str):
        return time
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    return f"{max(0, math.ceil(seconds * 1000))}ms"


def _optional(time: Duration | None) -> str | None:
    return None if time is None else _duration(time)


def _words(words: Sequence[str]) -> list[str]:
    return [words] if isinstance(words, str) else list(words)


def _json(value: object) -> str:
    # NaN and infinity are not JSON, and other languages would reject them.
    return json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))


class PermanentError(Exception):
    """Raise this in a handler to fail the job without further attempts."""


class RetryAfter(Exception):
    """Raise this in a handler to run the job again after a delay, without using one of its attempts."""

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self.delay = delay


class Context(RunningJob):
    """The second argument of a handler. It has the attributes `job_id`, `kind`, `attempt` and `is_last_attempt`."""

    def __init__(self, leased: _native.TypedJob) -> None:
        self._leased = leased
        self.job_id, self.kind, self.attempt, self.is_last_attempt = leased.fields()


class JobHandle:
    """An enqueued job, with its `id` and `kind`. `is_duplicate` is true if it already existed with the same unique key."""

    def __init__(self, queue: _native.Queue, kind: str, id: int, is_duplicate: bool = False) -> None:
        self._queue, self.kind, self.id, self.is_duplicate = queue, kind, id, is_duplicate

    def __repr__(self) -> str:
        return f"<moso.JobHandle {self.id}, kind {self.kind!r}>"

    def output(self, timeout: float | None = None) -> Any:
        """Waits until the job has ended, and returns what its handler returned.

        Raises `JobFailed` if the job failed or was cancelled, and `TimeoutError` after `timeout` seconds.
        """
        output = self._queue.output(self.kind, self.id, timeout)
        if output is None:
            raise TimeoutError(f"no output from job {self.id} within {timeout} s")
        return json.loads(output)

    def status(self) -> dict[str, Any]:
        """Returns the job's `state`, `attempt`, `progress` and `last_error`."""
        return dict(json.loads(self._queue.status(self.kind, self.id)))

    def cancel(self) -> None:
        """Cancels the job, unless it has already ended."""
        self._queue.cancel(self.kind, self.id)

    def retry(self) -> bool:
        """Runs a failed or cancelled job again, or ends the delay before its retry. Returns whether there was anything to do."""
        return self._queue.retry(self.kind, self.id)

    def reschedule(self, when: Duration | datetime) -> None:
        """Sets the earliest start of a job that no worker has: to a time, or to a delay from now."""
        if isinstance(when, (int, float)) and when > 1e9:
            raise ValueError(f"{when} looks like a Unix time, but a number is a delay in seconds: pass a datetime")
        delay = when.timestamp() - datetime.now().timestamp() if isinstance(when, datetime) else when
        self._queue.reschedule(self.kind, self.id, _duration(delay))

    def payload(self) -> Any:
        """Returns the job's payload. Raises `LookupError` if the cluster no longer keeps it, as after a success."""
        payload = self._queue.payload(self.kind, self.id)
        if payload is None:
            raise LookupError(f"the payload of job {self.id} is no longer stored")
        return json.loads(payload)

    def delete(self, *, force: bool = False) -> None:
        """Deletes a job that has ended, with its payload and output.

        `force` deletes it even if it cannot be written to the history. It may then be missing from it for good.
        """
        self._queue.delete(self.kind, self.id, force)


class QueueWorker(ThreadedWorker[_native.TypedJob]):
    """Runs the jobs of the kinds for which it has a handler. `Queue.worker` creates it."""

    def __init__(self, connect: Callable[[list[str]], _native.Worker[_native.TypedJob]], slots: int) -> None:
        self._handlers: dict[str, Handler] = {}
        self._middleware: list[Middleware] = []
        super().__init__(lambda: connect(list(self._handlers)), slots)

    def handle(self, kind: str) -> Callable[[H], H]:
        """Returns a decorator that registers a function of the payload and a `Context`. The function stays callable."""
        if not isinstance(kind, str):
            raise TypeError('the decorator needs the name of a kind, as in @worker.handle("resize")')

        def register(handler: H) -> H:
            check_regular(handler)
            if self._running:
                raise RuntimeError("handlers must be added before the worker runs")
            if kind in self._handlers:
                raise ValueError(f"the worker already has a handler for the kind {kind!r}")
            self._handlers[kind] = handler
            return handler

        return register

    def middleware(self, function: M) -> M:
        """A decorator for a function that runs around every handler. The one that is added first is the outermost.

        It gets the payload, the `Context` and `call_next`, and usually returns `call_next(payload, context)`.
        """
        check_regular(function)
        if self._running:
            raise RuntimeError("middleware must be added before the worker runs")
        self._middleware.append(function)
        return function

    def _run_from(self, depth: int, payload: Any, context: Context) -> object:
        if depth == len(self._middleware):
            return self._handlers[context.kind](payload, context)
        return self._middleware[depth](payload, context, functools.partial(self._run_from, depth + 1))

    def _pull(self, running: _native.Worker[_native.TypedJob]) -> None:
        while leased := running.next():
            context = Context(leased)
            try:
                self._call(leased, context)
            except BaseException as error:
                log.warning("moso: the handler of job %d raised an exception", context.job_id, exc_info=True)
                leased.fail(summary(error), isinstance(error, PermanentError))

    def _call(self, leased: _native.TypedJob, context: Context) -> None:
        try:
            output = self._run_from(0, json.loads(leased.payload()), context)
        except RetryAfter as retry:
            leased.retry_after(_duration(retry.delay))
            return
        try:
            leased.finish(_json(output))
        except (TypeError, ValueError) as error:
            raise PermanentError(f"cannot encode the output of `{context.kind}` as JSON: {error}") from error


class Queue:
    """A queue of JSON jobs. Durations are seconds, a `timedelta`, or text such as "5m"."""

    def __init__(self, name: str, *, client: Client | None = None) -> None:
        self.name, self._client = name, native(client)
        self._native = _native.Queue(self._client, name)

    def __repr__(self) -> str:
        return f"moso.Queue({self.name!r})"

    def _cluster(self) -> _native.Client:
        return self._client

    def enqueue(
        self,
        kind: str,
        payload: object = None,
        *,
        delay: Duration | None = None,
        timeout: Duration | None = None,
        unique_key: str | None = None,
        unique_until_started: str | None = None,
        priority: int | None = None,
        max_attempts: int | None = None,
        backoff: tuple[Duration, Duration] | None = None,
        tags: Sequence[str] = (),
    ) -> JobHandle:
        """Enqueues a job, and returns once the cluster has stored it.

        Args:
            kind: The name by which workers select the handler.
            payload: Anything that `json.dumps` accepts.
            delay: The job does not start before this time has passed.
            timeout: The longest run time of each attempt. By default there is no limit.
            unique_key: While one of your jobs with this key, kind and queue has not ended, that job is returned instead.
            unique_until_started: Like `unique_key`, but that job is returned only if it has not started.
            priority: Higher values start first. The default is 1000.
            max_attempts: The number of attempts including the first. The default is 10.
            backoff: The first and the longest delay before a retry. The defaults are one second and one hour.
            tags: Tags that the worker must offer.
        """
        if isinstance(unique_until_started, bool):
            raise TypeError("unique_until_started takes the key itself, not True or False")
        if unique_key is not None and unique_until_started is not None:
            raise ValueError("specify unique_key or unique_until_started, not both")
        options = {
            "unique_until_started": None if unique_until_started is None else str(unique_until_started),
            "delay": _optional(delay),
            "timeout": _optional(timeout),
            "unique_key": None if unique_key is None else str(unique_key),
            "priority": priority,
            "max_attempts": max_attempts,
            "backoff": None if backoff is None else [_duration(time) for time in backoff],
            "tags": _words(tags),
        }
        return JobHandle(self._native, kind, *self._native.enqueue(kind, _json(payload), _json(options)))

    def schedule(
        self,
        name: str,
        cron: str,
        kind: str,
        payload: object = None,
        *,
        time_zone: str = "UTC",
        overlap: Overlap = "skip",
        missed: Missed = "run-once",
        expires_after: Duration | None = None,
        timeout: Duration | None = None,
        priority: int | None = None,
        max_attempts: int | None = None,
        backoff: tuple[Duration, Duration] | None = None,
        tags: Sequence[str] = (),
    ) -> Schedule:
        """Creates a schedule that enqueues a job periodically, or replaces your schedule of the same name.

        The arguments mean the same as in `moso.schedule` and `enqueue`. It is safe to call this at every start.
        """
        timing = encode_timing(name, cron, time_zone, overlap, missed, expires_after)
        options = {
            "timeout": _optional(timeout),
            "priority": priority,
            "max_attempts": max_attempts,
            "backoff": None if backoff is None else [_duration(time) for time in backoff],
            "tags": _words(tags),
        }
        return Schedule(self._cluster(), json.loads(self._native.schedule(timing, kind, _json(payload), _json(options))))

    def job(self, kind: str, id: int) -> JobHandle:
        """Returns a handle for a job that was enqueued earlier, without contacting the cluster."""
        return JobHandle(self._native, kind, id)

    def find(self, kind: str, key: str) -> JobHandle | None:
        """Returns your job that has this unique key. A job loses its key when it ends."""
        found = self._native.find(kind, str(key))
        return None if found is None else self.job(kind, found)

    def jobs(self, kind: str | None = None, *, state: State | None = None, failure: str | None = None) -> JobQuery:
        """Selects jobs of any owner. `failure` is a value that `JobQuery.failures` has returned."""
        return JobQuery(self._native, kind, state, failure)

    def counts(self) -> Rows:
        """Returns a row for each `kind`, with the number of its jobs under the name of each state but `finished`.

        `oldest` is the time since which the oldest of the ready jobs has been ready.
        """
        return decode_rows(self._native.counts())

    def worker(
        self,
        *,
        slots: int = 1,
        tags: Sequence[str] = (),
        outage_grace: Duration | None = None,
        shutdown_timeout: Duration | None = None,
        stop_timeout: Duration | None = None,
    ) -> QueueWorker:
        """Creates a worker. Add handlers with `@worker.handle(kind)`, and then call `worker.run()`.

        Args:
            slots: The number of jobs that run at once, each in a thread.
            tags: Tags that this worker offers.
            outage_grace: How long jobs keep running while the cluster does not answer. The default is one hour.
            shutdown_timeout: How long a shutdown waits before it tells running jobs to stop. The default is 25 seconds.
            stop_timeout: How long a job may ignore `must_stop` before the worker ends with an error. The default is 30 seconds.
        """
        if slots < 1:
            raise ValueError(f"slots must be at least 1, not {slots}")
        times = (_optional(outage_grace), _optional(stop_timeout)), _optional(shutdown_timeout)

        def connect(kinds: list[str]) -> _native.Worker[_native.TypedJob]:
            if not kinds:
                raise ValueError("the worker has no handler: add one with @worker.handle(kind)")
            return _native.Worker.typed(self._cluster(), self.name, slots, (kinds, _words(tags)), *times)

        return QueueWorker(connect, slots)
