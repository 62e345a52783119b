"""Workers that pull jobs in Python, and run each in a thread."""

from __future__ import annotations

import contextlib
import copy
import functools
import json
import pickle
import traceback
from collections.abc import Callable, Sequence
from datetime import timedelta

from . import _native, pickles
from .client import Client, native
from .options import duration, words
from .threads import RunningJob, ThreadedWorker, Threads, encodable, is_async


class Job(RunningJob):
    """A job that this worker has leased. It has an `id`, a `task`, an `index` in that, an `attempt`, a `queue` and a `body` of bytes."""

    def __init__(self, leased: _native.Job) -> None:
        self._leased = leased
        self.id, self.task, self.index, self.attempt, self.queue, self.body = leased.fields()

    def __repr__(self) -> str:
        return f"<moso.Job {self.id}, attempt {self.attempt}>"


class Worker(ThreadedWorker[_native.Job]):
    """A function decorated with `@moso.worker`. Calling it runs jobs until `stop`, Ctrl-C or SIGTERM."""

    def __init__(self, function: Callable[[Job], object], connect: Callable[[], _native.Worker[_native.Job]], slots: int) -> None:
        if is_async(function):
            raise TypeError("this worker runs jobs in threads, so its function cannot be async: use the worker of a moso.Queue")
        super().__init__(slots)
        self.function, self._open = function, connect

    def __call__(self) -> dict[str, int]:
        """The same as `run`."""
        return self.run()

    def _connect(self) -> _native.Worker[_native.Job]:
        return self._open()

    def _start(self, leased: _native.Job, threads: Threads) -> None:
        threads.submit(functools.partial(self._call, leased))

    def _call(self, leased: _native.Job) -> None:
        try:
            leased.end(b"V" + pickles.dumps(self.function(Job(leased))), None)
        except BaseException as error:
            line, text = traceback.format_exception_only(type(error), error)[-1].strip(), traceback.format_exc()
            whole = None
            # A constructor may want other arguments than it keeps. The reader then gets a `RemoteError`.
            with contextlib.suppress(Exception):
                whole = pickles.dumps(error) if str(copy.copy(error)) == str(error) else None
            leased.end(b"E" + pickle.dumps((line, text, whole), pickles.PROTOCOL), encodable(line))


def worker(
    queue: str | Sequence[str],
    *,
    slots: int = 1,
    body_type: str = "data",
    tags: Sequence[str] = (),
    outage_grace: str | float | timedelta | None = None,
    stop_timeout: str | float | timedelta | None = None,
    client: Client | None = None,
) -> Callable[[Callable[[Job], object]], Worker]:
    """Makes a `Worker` of a function that gets a `Job`, such as those of `submit_jobs`.

    What it returns is in `Task.results`. If it raises, the job fails, and runs again while it has attempts left.

    Args:
        queue: Where it takes jobs, in order of preference.
        slots: So many jobs run at once, each in a thread.
        body_type: It takes only jobs of this type.
        tags: What this machine offers.
        outage_grace: How long jobs keep running while the cluster does not answer. The default is one hour.
        stop_timeout: How long a job may ignore `must_stop` before the worker ends with an error. The default is 30 seconds.
    """
    if slots < 1:
        raise ValueError(f"slots must be at least 1, not {slots}")
    grace, patience = (None if time is None else duration(time) for time in (outage_grace, stop_timeout))
    settings = {"queues": words(queue), "slots": slots, "tags": words(tags), "outage_grace": grace, "stop_timeout": patience}
    return lambda function: Worker(function, lambda: _native.Worker(native(client), body_type, json.dumps(settings)), slots)
