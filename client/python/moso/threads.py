"""The threads, signal handling and job context that `Worker` and `QueueWorker` share."""

from __future__ import annotations

import abc
import signal
import threading
import traceback
from collections.abc import Callable
from typing import Generic, TypeVar

from . import _native
from .waiting import log

J = TypeVar("J")


def encodable(text: str) -> str:
    """Replaces lone surrogates, which occur in file names that are not UTF-8."""
    return text.encode(errors="replace").decode()


def summary(error: BaseException) -> str:
    return encodable("".join(traceback.format_exception_only(type(error), error)).strip())


def check_regular(function: Callable[..., object]) -> None:
    import inspect

    if inspect.iscoroutinefunction(function):
        raise TypeError("jobs run in threads, so their function cannot be async: call asyncio.run in a regular function")


class RunningJob:
    _leased: _native.Job | _native.TypedJob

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


class ThreadedWorker(abc.ABC, Generic[J]):
    def __init__(self, connect: Callable[[], _native.Worker[J]], slots: int) -> None:
        self._connect, self._slots = connect, slots
        self._running: _native.Worker[J] | None = None
        self._stops: bool | None = None

    def stop(self, *, at_once: bool = False) -> None:
        """Takes no more jobs. `at_once` also tells the running ones to stop, and gives them back. Any thread may call this."""
        self._stops = at_once
        if self._running:
            self._running.stop(at_once)

    def run(self) -> dict[str, int]:
        """Runs jobs until `stop`, Ctrl-C or SIGTERM. A second Ctrl-C gives the running ones back.

        Returns the numbers of jobs that have finished and failed. Raises `moso.Error` if a job ignores `must_stop` for
        longer than `stop_timeout`. The program should then exit, because nothing else stops that job's thread.
        """
        running = self._running = self._connect()
        if self._stops is not None:
            running.stop(self._stops)
        for _ in range(self._slots):
            threading.Thread(target=self._pull, args=[running], name="moso worker", daemon=True).start()
        is_main = threading.current_thread() is threading.main_thread()
        numbers = [signal.SIGINT, signal.SIGTERM] if is_main else []
        before = {number: signal.signal(number, self._on_signal) for number in numbers}
        try:
            finished, failed = running.join()
        finally:
            running.stop(True)
            self._running = self._stops = None
            for number, handler in before.items():
                signal.signal(number, signal.SIG_DFL if handler is None else handler)
        return {"finished": finished, "failed": failed}

    def _on_signal(self, number: int, frame: object) -> None:
        if self._stops:
            raise KeyboardInterrupt
        if self._stops is None:
            log.warning("moso: waiting for running jobs to finish; press Ctrl-C again to requeue them")
        self.stop(at_once=self._stops is not None)

    @abc.abstractmethod
    def _pull(self, running: _native.Worker[J]) -> None:
        """Runs jobs in one thread until the worker ends."""
