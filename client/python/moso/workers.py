"""Workers that pull jobs in Python, and run each in a thread."""

from __future__ import annotations

import contextlib
import copy
import pickle
import signal
import threading
import traceback
from collections.abc import Callable, Sequence
from datetime import timedelta

from . import _native, pickles
from .client import Client, native
from .options import duration
from .waiting import log


class Job:
    """A job that this worker has leased. It has an `id`, a `task`, an `index` in that, an `attempt`, a `queue` and a `body` of bytes."""

    def __init__(self, leased: _native.Job) -> None:
        self._leased = leased
        self.id, self.task, self.index, self.attempt, self.queue, self.body = leased.fields()

    def __repr__(self) -> str:
        return f"<moso.Job {self.id}, attempt {self.attempt}>"

    @property
    def must_stop(self) -> bool:
        """Whether the job was killed, exceeded its wall time or may be running elsewhere. If so, return promptly."""
        return self._leased.must_stop()

    @property
    def is_confirmed(self) -> bool:
        """Whether only this worker can hold the job. With `outage_grace`, check it before steps that must run once."""
        return self._leased.is_confirmed()


class Worker:
    """A function decorated with `@moso.worker`. Calling it runs jobs until `stop`, Ctrl-C or SIGTERM."""

    def __init__(self, function: Callable[[Job], object], connect: Callable[[], _native.Worker], slots: int) -> None:
        import inspect

        if inspect.iscoroutinefunction(function):
            raise TypeError("jobs run in threads, so their function cannot be async: call asyncio.run in a regular function")
        self.function = function
        self._connect, self._slots = connect, slots
        self._running: _native.Worker | None = None
        self._stops: bool | None = None

    def stop(self, *, at_once: bool = False) -> None:
        """Takes no more jobs. `at_once` also tells the running ones to stop, and gives them back. Any thread may call this."""
        self._stops = at_once
        if self._running:
            self._running.stop(at_once)

    def __call__(self) -> dict[str, int]:
        """Returns the numbers of jobs that have finished and failed. A second Ctrl-C gives the running ones back."""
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

    def _pull(self, running: _native.Worker) -> None:
        while leased := running.next():
            try:
                leased.end(b"V" + pickles.dumps(self.function(Job(leased))), None)
            except BaseException as error:
                line, text = traceback.format_exception_only(type(error), error)[-1].strip(), traceback.format_exc()
                whole = None
                # A constructor may want other arguments than it keeps. The reader then gets a `RemoteError`.
                with contextlib.suppress(Exception):
                    whole = pickles.dumps(error) if str(copy.copy(error)) == str(error) else None
                leased.end(b"E" + pickle.dumps((line, text, whole), pickles.PROTOCOL), line.encode(errors="replace").decode())


def worker(
    queue: str | Sequence[str],
    *,
    slots: int = 1,
    body_type: str = "data",
    tags: Sequence[str] = (),
    outage_grace: str | float | timedelta | None = None,
    client: Client | None = None,
) -> Callable[[Callable[[Job], object]], Worker]:
    """Makes a `Worker` of a function that gets a `Job`, such as those of `submit_jobs`.

    What it returns is in `Task.results`. If it raises, the job fails, and runs again while it has attempts left.

    Args:
        queue: Where it takes jobs, in order of preference.
        slots: So many jobs run at once, each in a thread.
        body_type: It takes only jobs of this type.
        tags: What this machine offers.
        outage_grace: How long jobs run on while the cluster does not answer, such as "1h". By default they must stop.
    """
    if slots < 1:
        raise ValueError(f"slots must be at least 1, not {slots}")
    queues, offered = ([words] if isinstance(words, str) else list(words) for words in (queue, tags))
    grace = None if outage_grace is None else duration(outage_grace)

    def connect() -> _native.Worker:
        return _native.Worker(native(client), queues, slots, (body_type, offered), grace)

    return lambda function: Worker(function, connect, slots)
