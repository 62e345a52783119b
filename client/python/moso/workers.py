"""Workers that pull jobs in Python, and run each in a thread."""

from __future__ import annotations

import contextlib
import copy
import pickle
import traceback
from collections.abc import Callable, Sequence
from datetime import timedelta

from . import _native, pickles
from .client import Client, native
from .options import duration
from .threads import RunningJob, ThreadedWorker, check_regular, encodable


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
        check_regular(function)
        super().__init__(connect, slots)
        self.function = function

    def __call__(self) -> dict[str, int]:
        """The same as `run`."""
        return self.run()

    def _pull(self, running: _native.Worker[_native.Job]) -> None:
        while leased := running.next():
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
    queues, offered = ([words] if isinstance(words, str) else list(words) for words in (queue, tags))
    grace, patience = (None if time is None else duration(time) for time in (outage_grace, stop_timeout))

    def connect() -> _native.Worker[_native.Job]:
        return _native.Worker(native(client), queues, slots, (body_type, offered), (grace, patience))

    return lambda function: Worker(function, connect, slots)
