"""The threads, signal handling and job context that `Worker` and `QueueWorker` share."""

from __future__ import annotations

import abc
import contextlib
import contextvars
import inspect
import queue
import selectors
import threading
import traceback
from collections.abc import Callable, Iterator
from typing import Generic, TypeVar

from . import _native, signals
from .waiting import log

J = TypeVar("J")
# In seconds. A signal usually wakes the main thread at once, but not if another thread receives it.
SIGNALS_EVERY = 0.2


def encodable(text: str) -> str:
    """Replaces lone surrogates, which occur in file names that are not UTF-8."""
    return text.encode(errors="replace").decode()


def summary(error: BaseException) -> str:
    return encodable("".join(traceback.format_exception_only(type(error), error)).strip())


def is_async(function: Callable[..., object]) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


class RunningJob:
    _leased: _native.Job | _native.Context

    @property
    def must_stop(self) -> bool:
        """Whether the job was killed, exceeded its wall time or may be running elsewhere. If so, return promptly."""
        return self._leased.must_stop()

    @property
    def is_confirmed(self) -> bool:
        """Whether only this worker can hold the job. It is false in an outage, so check it before steps that must run once."""
        return self._leased.is_confirmed()

    def set_progress(self, done: int, total: int = 0, message: str = "") -> None:
        """Shows progress in `moso job` and the web UI. A `total` of 0 means unknown. This is cheap enough to call in a loop."""
        self._leased.set_progress(done, total, encodable(message))


class Threads:
    """Starts threads as they are needed. Unlike those of `ThreadPoolExecutor`, one that hangs lets the program exit."""

    def __init__(self, limit: int) -> None:
        self._limit, self._started = limit, 0
        self._calls: queue.SimpleQueue[tuple[contextvars.Context, Callable[[], None]] | None] = queue.SimpleQueue()
        # It has an entry for each idle thread. A list needs no lock.
        self._idle: list[None] = []

    def submit(self, call: Callable[[], None]) -> None:
        """Runs a function that raises nothing, with a copy of the context variables. Only one thread may call this."""
        if self._idle:
            self._idle.pop()
        elif self._started < self._limit:
            threading.Thread(target=self._serve, name="moso worker", daemon=True).start()
            self._started += 1
        self._calls.put((contextvars.copy_context(), call))

    def close(self) -> None:
        for _ in range(self._started):
            self._calls.put(None)

    def _serve(self) -> None:
        while call := self._calls.get():
            call[0].run(call[1])
            # An idle thread must not keep the payload of its last job.
            del call
            self._idle.append(None)


class ThreadedWorker(abc.ABC, Generic[J]):
    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._running: _native.Worker[J] | None = None
        self._stops: bool | None = None

    def stop(self, *, at_once: bool = False) -> None:
        """Takes no more jobs. `at_once` also tells the running ones to stop, and gives them back. Any thread may call this."""
        self._stops = at_once or bool(self._stops)
        if self._running:
            self._running.stop(at_once)

    def run(self) -> dict[str, int]:
        """Runs jobs until `stop`, Ctrl-C or SIGTERM. A second Ctrl-C gives the running ones back.

        Returns the numbers of jobs that have finished and failed. Raises `moso.Error` if a job ignores `must_stop` for
        longer than `stop_timeout`. The program should then exit, because nothing else stops that job's thread.
        """
        with self._session() as (running, threads), signals.handling(self._on_signal), selectors.DefaultSelector() as selector:
            try:
                selector.register(running, selectors.EVENT_READ)
                while True:
                    started, _, report = running.take()
                    for leased in started:
                        self._start(leased, threads)
                    if report:
                        return report
                    selector.select(SIGNALS_EVERY)
            finally:
                running.confirm_can_exit()

    @contextlib.contextmanager
    def _session(self) -> Iterator[tuple[_native.Worker[J], Threads]]:
        if self._running:
            raise RuntimeError("the worker is already running: to run more jobs at once, raise `slots`")
        running = self._running = self._connect()
        threads = Threads(self._slots)
        try:
            if self._stops is not None:
                running.stop(self._stops)
            yield running, threads
        finally:
            running.stop(True)
            threads.close()
            self._running = self._stops = None

    def _on_signal(self, number: int, frame: object) -> None:
        if self._stops:
            raise KeyboardInterrupt
        if self._stops is None:
            log.warning("moso: waiting for running jobs to finish; press Ctrl-C again to requeue them")
        self.stop(at_once=self._stops is not None)

    @abc.abstractmethod
    def _connect(self) -> _native.Worker[J]:
        """Starts leasing jobs."""

    @abc.abstractmethod
    def _start(self, leased: J, threads: Threads) -> None:
        """Passes a job to a thread."""
