"""Runs Python functions and commands on a moso cluster.

    import moso

    with moso.Executor(queue="CERN") as pool:
        print(list(pool.map(abs, [-1, -2])))

`Executor` runs functions, `submit` commands over files, `task` finds either again, `history` sums up what has ended, and `worker`
pulls jobs. `Queue` enqueues and runs jobs with JSON payloads, and `schedule` submits a command periodically.
All find the cluster as the command `moso` does, unless they are given a `Client`.
"""

import importlib
from typing import TYPE_CHECKING

from . import joblib_hook
from ._native import VERSION as __version__
from .client import Client
from .errors import EnqueueAllError, Error, Incomplete, JobFailed, NotFound, PermanentError, RemoteError, RetryAfter, Unavailable

if TYPE_CHECKING:
    from .executor import Executor
    from .periodic import Schedule, get_schedule, get_schedule_async, schedule, schedules
    from .queues import Context, Enqueued, JobHandle, JobQuery, Queue, QueueWorker, TestJob, TestQueue, TraceContext
    from .tasks import Task, history, submit, submit_jobs, task
    from .workers import Job, Worker, worker
else:

    def __getattr__(name: str) -> object:
        """Loads these at their first use, because cloudpickle and logging take most of the time of an import."""
        for module in ("periodic", "queues", "executor", "tasks", "workers") if name in __all__ else ():
            if name in vars(found := importlib.import_module(f".{module}", __name__)):
                return globals().setdefault(name, getattr(found, name))
        raise AttributeError(f"module 'moso' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "Client",
    "Context",
    "EnqueueAllError",
    "Enqueued",
    "Error",
    "Executor",
    "Incomplete",
    "Job",
    "JobFailed",
    "JobHandle",
    "JobQuery",
    "NotFound",
    "PermanentError",
    "Queue",
    "QueueWorker",
    "RemoteError",
    "RetryAfter",
    "Schedule",
    "Task",
    "TestJob",
    "TestQueue",
    "TraceContext",
    "Unavailable",
    "Worker",
    "__version__",
    "get_schedule",
    "get_schedule_async",
    "history",
    "schedule",
    "schedules",
    "submit",
    "submit_jobs",
    "task",
    "worker",
]

joblib_hook.install()
