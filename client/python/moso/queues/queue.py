"""A named queue, which is the entry point for JSON jobs."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from .. import _native
from ..awaitables import awaitable, blocking
from ..client import Client, or_default
from ..errors import EnqueueAllError
from ..options import Duration
from ..periodic import Missed, Overlap, Schedule, encode_timing
from ..queries import JobQuery, Rows, decode_rows
from . import tracing
from .handles import JobHandle
from .options import BulkOptions, EnqueueOptions, JobOptions, encode, to_json
from .workers import QueueWorker

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from .._native import Request


class Queue:
    """A queue of JSON jobs, with its `name` and `client`. Durations are seconds, a `timedelta`, or text such as "5m".

    Each method that contacts the cluster has an awaitable form, whose name ends with `_async`. Threads, event loops and
    forked children may share a queue. Without a `client`, it connects at its first call.
    """

    def __init__(self, name: str, *, client: Client | None = None) -> None:
        self.name, self.client = name, or_default(client)
        self._native = _native.Queue(self.client._native, name)

    def __repr__(self) -> str:
        return f"moso.Queue({self.name!r})"

    @blocking
    def enqueue(self, kind: str, payload: object = None, **options: Unpack[EnqueueOptions]) -> Request[JobHandle]:
        """Enqueues a job, and returns once the cluster has stored it.

        Args:
            kind: The name by which workers select the handler.
            payload: Anything that `json.dumps` accepts.
            timeout: The longest run time of each attempt. By default there is no limit.
            max_attempts: The number of attempts including the first. The default is 10.
            backoff: The first and the longest delay before a retry. The defaults are one second and one hour.
            priority: Higher values start first. The default is 1000.
            cores: The number of cores that the job needs. The default is 1.
            memory: The memory that it needs, as text such as "4G" or a number of MiB.
            gpus: The number of GPUs that it needs.
            tags: Tags that the worker must offer.
            uses: The concurrency or rate limits that the job counts against, which `moso limit set` defines.
            task_name: The name that the CLI and the web UI show. The default is the kind.
            delay: The job does not start before this time has passed.
            run_at: The job does not start before this `datetime`.
            trace_context: The job's parent in a trace. The default is the current span, or else that of the running job.
            unique_key: While one of your jobs with this key, kind and queue has not ended, that job is returned instead.
            unique_until_started: Like `unique_key`, but that job is returned only if it has not started.
        """
        trace = options.get("trace_context") or tracing.current()
        request = self._native.enqueue(kind, to_json(payload), encode(options, EnqueueOptions), trace)
        return request.then(lambda job: JobHandle(self._native, kind, *job))

    @blocking
    def enqueue_all(self, kind: str, payloads: Iterable[object], **options: Unpack[BulkOptions]) -> Request[list[JobHandle]]:
        """Enqueues a job for each payload, and returns their handles in order. It has the options of `enqueue`, except keys.

        All payloads are encoded first, and then sent in batches of up to 1,000 jobs or 1 MiB. Each batch is one task,
        which is stored completely or not at all. If a batch fails, `EnqueueAllError` says which jobs were enqueued.
        """
        if isinstance(payloads, (str, bytes, Mapping)):
            raise TypeError(f"enqueue_all needs an iterable of payloads, not a {type(payloads).__name__}: put it in a list")

        def handles(result: _native.EnqueuedAll) -> list[JobHandle]:
            ids, failure = result
            enqueued = [JobHandle(self._native, kind, id, task_id) for id, task_id in ids]
            if failure:
                message, uncertain, cause = failure
                raise EnqueueAllError(message, enqueued, uncertain) from cause
            return enqueued

        encoded, trace = encode(options, BulkOptions), options.get("trace_context") or tracing.current()
        return self._native.enqueue_all(kind, list(map(to_json, payloads)), encoded, trace).then(handles)

    @blocking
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
        **options: Unpack[JobOptions],
    ) -> Request[Schedule]:
        """Creates a schedule that enqueues a job periodically, or replaces your schedule of the same name.

        The arguments mean the same as in `moso.schedule` and `enqueue`. It is safe to call this at every start.
        """
        timing = encode_timing(name, cron, time_zone, overlap, missed, expires_after)
        request = self._native.schedule(timing, kind, to_json(payload), encode(options, JobOptions))
        return request.then(lambda view: Schedule(self.client._native, json.loads(view)))

    @blocking
    def schedules(self) -> Request[list[Schedule]]:
        """Lists the schedules of all owners that submit to this queue."""
        return self._native.schedules().then(lambda views: [Schedule(self.client._native, view) for view in json.loads(views)])

    def job(self, kind: str, id: int) -> JobHandle:
        """Returns a handle for a job that was enqueued earlier, without contacting the cluster."""
        return JobHandle(self._native, kind, id)

    @blocking
    def find(self, kind: str, key: str | int) -> Request[JobHandle | None]:
        """Returns your job that has this unique key. A job loses its key when it ends."""
        return self._native.find(kind, str(key)).then(lambda job: None if job is None else JobHandle(self._native, kind, *job))

    def jobs(self, kind: str | None = None, *, state: str | Sequence[str] | None = None, failure: str | None = None) -> JobQuery:
        """Selects jobs of any owner. `state` has one or more words of `--state`. `failure` is a value that `JobQuery.failures` has returned."""
        return JobQuery(self._native, kind, state, failure)

    @blocking
    def counts(self) -> Request[Rows]:
        """Returns a row for each `kind`, with the number of its jobs under the name of each state but `finished`.

        `oldest` is the time since which the oldest of the ready jobs has been ready.
        """
        return self._native.counts().then(decode_rows)

    enqueue_async = awaitable(enqueue)
    enqueue_all_async = awaitable(enqueue_all)
    schedule_async = awaitable(schedule)
    schedules_async = awaitable(schedules)
    find_async = awaitable(find)
    counts_async = awaitable(counts)

    def worker(
        self,
        *,
        slots: int = 1,
        other_queues: Sequence[str] = (),
        name: str | None = None,
        tags: Sequence[str] = (),
        cores: int | None = None,
        memory: str | int | None = None,
        gpus: int | None = None,
        prefetch: int | None = None,
        outage_grace: Duration | None = None,
        shutdown_timeout: Duration | None = None,
        stop_timeout: Duration | None = None,
        idle_timeout: Duration | None = None,
    ) -> QueueWorker:
        """Creates a worker. Add handlers with `@worker.handle(kind)`, and then call `worker.run()`.

        Args:
            slots: The number of jobs that run at once, each in a thread or an asyncio task.
            other_queues: Further queues to take jobs from. Earlier queues are preferred.
            name: Identifies the worker and its machine. The default is "HOST:PID".
            tags: Tags that this worker offers.
            cores: The cores that its jobs may need together. By default there is no limit.
            memory: The same for memory, as text such as "4G" or a number of MiB.
            gpus: The GPUs that its jobs may need together. The default is none.
            prefetch: How many short jobs are leased before a slot is free. The default is up to 64 while jobs succeed quickly.
            outage_grace: How long jobs keep running while the cluster does not answer. The default is one hour.
            shutdown_timeout: How long a shutdown waits before it tells running jobs to stop. The default is 25 seconds.
            stop_timeout: How long a job may ignore `must_stop` before the worker ends with an error. The default is 30 seconds.
            idle_timeout: The worker ends once it has had no job for this long. By default it waits for ever.
        """
        if slots < 1:
            raise ValueError(f"slots must be at least 1, not {slots}")
        settings = {
            "slots": slots,
            "queues": other_queues,
            "name": name,
            "tags": tags,
            "cores": cores,
            "memory": memory,
            "gpus": gpus,
            "prefetch": prefetch,
            "outage_grace": outage_grace,
            "shutdown_timeout": shutdown_timeout,
            "stop_timeout": stop_timeout,
            "idle_timeout": idle_timeout,
        }
        return QueueWorker(self, slots, encode(settings))
