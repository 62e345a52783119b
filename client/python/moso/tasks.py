"""Tasks, as shown by the `moso` command and the web UI."""

from __future__ import annotations

import json
import logging
import os
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from . import _native, values
from .client import Client, native, or_default
from .errors import Incomplete
from .options import Duration, Options, Path, argv, counted, duration, encode, words
from .waiting import PATIENCE, Warner

if TYPE_CHECKING:
    from typing_extensions import Unpack

# How often progress is shown anew, in seconds.
PROGRESS_EVERY = 1.0
WAITING = ["activated"]
UNSUCCESSFUL = ["failed", "cancelled", "closed"]


class Task:
    """A task of the cluster. Reading any attribute except `id` queries the cluster."""

    def __init__(self, client: _native.Client, id: int) -> None:
        self._client = client
        self.id = id

    def __repr__(self) -> str:
        return f"moso.task({self.id})"

    def view(self) -> dict[str, Any]:
        """The task as printed by `moso task --json`."""
        view: dict[str, Any] = json.loads(self._client.task(self.id))
        return view

    @property
    def state(self) -> str:
        """pending, scouting, ready, running or paused; once ended: done, finished (partly successful), failed or aborted."""
        return str(self.view()["state"])

    @property
    def counts(self) -> dict[str, int]:
        """The number of its jobs in each state."""
        return {count["state"]: count["jobs"] for count in self.view()["counts"]}

    def wait(self, timeout: float | None = None, *, progress: bool = False) -> bool:
        """Waits for its end, and returns whether it has succeeded. Ctrl-C ends the wait, but not the task.

        Raises:
            TimeoutError: It has not ended after `timeout` seconds.
        """
        from .progress import Display

        deadline = None if timeout is None else time.monotonic() + timeout
        display, warner, first = Display(), Warner(self._client), self.view()["first_job_id"]
        try:
            while True:
                step = PROGRESS_EVERY if progress else PATIENCE
                self._client.wait(self.id, step if deadline is None else min(step, deadline - time.monotonic()))
                view = self.view()
                if progress:
                    display.show(*self._client.progress(self.id))
                if view["ended_ms"]:
                    if view["incomplete"]:
                        logging.getLogger("moso").warning("moso: task %d is incomplete: task.missing() lists what it lacks", self.id)
                    return bool(view["succeeded"])
                if deadline is not None and time.monotonic() >= deadline:
                    raise TimeoutError(f"task {self.id} has not ended after {timeout} s: it is {view['state']}")
                if not progress:
                    warner.waits_for(first)
        finally:
            display.end()

    def jobs(self, *states: str) -> Iterator[dict[str, Any]]:
        """Its jobs, or those in these states, as rows for `pandas.DataFrame`. Live jobs come first."""
        cursor = ""
        seen: set[int] = set()
        while True:
            rows, cursor = self._client.jobs(self.id, list(states), cursor)
            for row in json.loads(rows):
                if row["id"] not in seen:
                    seen.add(row["id"])
                    yield row
            if not cursor:
                return

    def errors(self) -> list[dict[str, Any]]:
        """The unsuccessful `jobs`, each with its `error` and the end of its `output`."""
        return list(self.jobs(*UNSUCCESSFUL))

    def missing(self) -> list[dict[str, Any]]:
        """The input that was excluded from it or from a task upstream, each with its `file`, `job` and `task`."""
        inputs: list[dict[str, Any]] = json.loads(self._client.missing(self.id))
        return inputs

    def logs(self, *, follow: bool = False) -> Iterator[tuple[int, str]]:
        """The lines that its jobs have printed, each with the job's ID. Gaps are reported to the logger `moso`.

        Args:
            follow: Keep yielding new lines until the task has ended.
        """
        lines = _native.Lines(self._client, self.id, follow)
        while (found := lines.next()) is not None:
            job, text = found
            if job is None:
                logging.getLogger("moso").warning("%s", text)
            else:
                yield job, text.rstrip("\r\n")

    def explain(self) -> str | None:
        """Why a job has no suitable worker or open queue, as in `moso explain`. `None` if nothing blocks it."""
        waiting = next(self.jobs(*WAITING), None)
        why, has_no_place = self._client.explain(waiting["id"]) if waiting else ("", False)
        return why if has_no_place else None

    def retry(
        self,
        *,
        finished: bool = False,
        jobs: Iterable[int] | None = None,
        command: str | Sequence[Path] | None = None,
        parameters: Path | Iterable[Mapping[str, object]] | None = None,
        each_line: Path | None = None,
        send: Path | Iterable[Path] | None = None,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        here: bool = False,
        cores: int | None = None,
        memory: str | int | None = None,
        disk: str | int | None = None,
        wall_time: Duration | None = None,
        files_per_job: int | None = None,
        exclude: Path | Iterable[Path] = (),
        exclude_failed: bool = False,
        include_excluded: bool = False,
    ) -> int:
        """Retries the unsuccessful jobs, and returns how many were retried. The keywords of `submit` change the task first.

        Args:
            finished: Run finished jobs again too.
            jobs: Only the jobs at these positions in the task, counted from 0. Cannot be combined with a change.
            parameters: The whole table, corrected. Finished jobs whose rows have changed run again too.
            files_per_job: Replace the unsuccessful jobs by jobs with at most this many input files.
            exclude: Go on without these input files. The task is then incomplete, and `missing` lists them.
            exclude_failed: Go on without all unsuccessful jobs, and merge what exists.
            include_excluded: Also run the jobs that were excluded.
        """
        _at_most_one(parameters=parameters, each_line=each_line)
        needs: Options = {"cores": cores, "memory": memory, "disk": disk, "wall_time": wall_time}
        changes = encode(
            needs,
            argv=command,
            parameters=_table(parameters, each_line),
            send=send,
            env=env,
            cwd=cwd,
            here=here,
            files_per_job=files_per_job,
            exclude=words(exclude),
            exclude_failed=exclude_failed,
            include_excluded=include_excluded,
        )
        ids = None if jobs is None else self._job_ids(list(jobs))
        return 0 if ids == [] else self._count("retry", *self._client.retry(self.id, ids or [], finished, changes))

    def _count(self, action: str, changed: int, interrupted: bool) -> int:
        if interrupted:
            text = "moso: the %s of task %d was interrupted and then completed: more than %d jobs may have changed"
            logging.getLogger("moso").warning(text, action, self.id, changed)
        return changed

    def _job_ids(self, positions: list[int]) -> list[int]:
        view = self.view()
        for position in positions:
            if not 0 <= position < view["jobs"]:
                raise ValueError(f"task {self.id} has no job at position {position}: it has {view['jobs']} jobs, counted from 0")
        return [view["first_job_id"] + position for position in positions]

    def kill(self, *, soft: bool = False, downstream: bool = False) -> int:
        """Kills the task's jobs, and returns how many were killed.

        Args:
            soft: Let running jobs finish their current attempt.
            downstream: Also kill the tasks that wait for this one or read its outputs, directly or indirectly.
        """
        return self._count("kill", *self._client.kill([], [self.id], soft, downstream))

    @property
    def max_running(self) -> int:
        """How many of its jobs may run at once; 0 means no limit. Assigning a lower limit stops no running job."""
        return int(self.view()["max_running"])

    @max_running.setter
    def max_running(self, limit: int) -> None:
        self._client.set_max_running(self.id, counted("max_running", limit))

    def set_rank(self, rank: int) -> None:
        """Orders the task among your own, from -20 to 20. The highest starts first, and your part of the queue stays the same."""
        self._client.set_rank(self.id, rank)

    def unwatch(self) -> None:
        """Makes a task that was submitted with `watch` check for new files one last time, so that it can end."""
        self._client.unwatch(self.id)

    def results(self, *, return_exceptions: bool = False) -> Iterator[Any]:
        """What its calls return, in their order, as they end. They are unpickled, so read only tasks that you trust.

        Args:
            return_exceptions: Yield the exception of a job, once for all of its chunk, instead of raising it.

        Raises:
            Incomplete: After the last result of a named map that was not submitted to its end.
        """
        ends, warner, read = _native.InOrder(self._client), Warner(self._client), 0
        while True:
            first, jobs, is_whole = self._client.is_whole(self.id)
            if read == jobs:
                break
            ends.add(first + read, first + jobs)
            while read < jobs:
                for end in values.fetch(self._client, ends.next(PATIENCE), deletes=False):
                    read += 1
                    warner.heard()
                    try:
                        returned = values.unpickled(end)
                    except BaseException as error:
                        # Ctrl-C here has no job as its cause.
                        if not return_exceptions or not (isinstance(error, Exception) or values.is_remote(error)):
                            raise
                        returned = [error]
                    yield from returned
                warner.waits_for(first + read)
        if not is_whole:
            raise Incomplete(f"only {jobs} jobs of task {self.id} have been submitted: run its map again to submit the rest")


def task(which: int | str, *, client: Client | None = None) -> Task:
    """Finds a task by ID, or one of your tasks by key or name. If several have that name, returns the newest."""
    cluster = native(client)
    found = Task(cluster, cluster.find(which) if isinstance(which, str) and not which.isdecimal() else int(which))
    found.view()
    return found


def _at_most_one(**keywords: object) -> None:
    given = [name for name, value in keywords.items() if value is not None]
    if len(given) > 1:
        raise ValueError(f"specify {given[0]} or {given[1]}, not both: each determines the number of jobs")


def _table(parameters: Path | Iterable[Mapping[str, object]] | None, each_line: Path | None) -> dict[str, str] | None:
    if parameters is None:
        return None if each_line is None else {"lines": os.fspath(each_line)}
    if isinstance(parameters, (str, os.PathLike)):
        return {"file": os.fspath(parameters)}
    return {"json": json.dumps([{name: str(value) for name, value in row.items()} for row in parameters])}


def submit(
    command: str | Sequence[Path],
    *,
    count: int | None = None,
    array: str | int | None = None,
    parameters: Path | Iterable[Mapping[str, object]] | None = None,
    each_line: Path | None = None,
    max_running: int | None = None,
    input: Path | Iterable[Path] | Task | None = None,
    files_per_job: int | None = None,
    size_per_job: str | int | None = None,
    time_per_job: Duration | None = None,
    like: Task | None = None,
    watch: Duration | None = None,
    events: int | None = None,
    events_per_job: int | None = None,
    events_per_file: int | None = None,
    seed: int | None = None,
    output: Path | None = None,
    extra_outputs: Mapping[str, Path] | None = None,
    overwrite: bool = False,
    merge: tuple[str | Sequence[Path], Path] | None = None,
    merge_every: int | None = None,
    build: str | Sequence[Path] | None = None,
    send: Path | Iterable[Path] | None = None,
    image: Path | None = None,
    here: bool | None = None,
    copy_script: bool = False,
    pass_limits: bool = False,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    stdout: Path | None = None,
    stderr: Path | None = None,
    after: Iterable[Task] = (),
    after_any: Iterable[Task] = (),
    not_before: Duration | datetime | None = None,
    expires: Duration | datetime | None = None,
    scouts: int | None = None,
    retry_on: str | Iterable[str] | None = None,
    max_failed: int | None = None,
    pause_on: str | None = None,
    pause_after: int | None = None,
    goal: str | None = None,
    notify: str | Iterable[str] | None = None,
    owner: str | None = None,
    name: str | None = None,
    key: str | None = None,
    client: Client | None = None,
    **options: Unpack[Options],
) -> Task:
    """Submits a command, as `moso submit` does with the options of these names. Text is run by `sh`, and a list without a shell.

    Args:
        count: So many jobs run the command. Default: one, or as many as `input` needs.
        array: Indices such as "1-100:5,200". A suffix such as "%20" sets `max_running`.
        parameters: A CSV or JSON file, or the rows themselves. `{NAME}` in the command stands for a row's value.
        input: The files that the jobs read, or a task whose outputs they read. `{input}` in the command stands for a job's.
        output: Where the jobs write. `{output}` in the command stands for a job's file.
        merge: A command that merges `{inputs}` into `{output}`, and where that is.
        here: Run the command in this process's directory and environment. Default: only if `MOSO_HERE=1` is set.
        copy_script: Fix the command's script as it is now even in a schedule, or without `here`.
        pass_limits: Give the jobs this process's soft limits on the stack, open files, core files and locked memory.
        key: Makes a repeat harmless: your task with this key is returned, if the cluster remembers one.
            The same key with another command is refused.
    """
    _at_most_one(count=count, array=array, input=input)
    _at_most_one(count=count, parameters=parameters, each_line=each_line, input=input)
    _at_most_one(size_per_job=size_per_job, time_per_job=time_per_job)
    inputs = None if input is None or isinstance(input, Task) else words(input)
    if inputs == []:
        raise ValueError("input contains no files")
    if input is None and any(split is not None for split in (files_per_job, size_per_job, time_per_job)):
        raise ValueError("time_per_job, files_per_job and size_per_job need an input")
    if (time_per_job is None) != (like is None):
        raise ValueError("specify time_per_job together with like, an earlier task that ran the same command")
    encoded = encode(
        options,
        argv=command,
        array=array if count is None else counted("count", count),
        parameters=_table(parameters, each_line),
        input=inputs,
        follows=input.id if isinstance(input, Task) else None,
        time_per_job=None if time_per_job is None or like is None else (duration(time_per_job), like.id),
        extra_outputs=[(label, os.fspath(location)) for label, location in (extra_outputs or {}).items()],
        merge=merge and (argv(merge[0]), os.fspath(merge[1])),
        after=[earlier.id for earlier in after],
        after_any=[earlier.id for earlier in after_any],
        max_running=max_running,
        files_per_job=files_per_job,
        size_per_job=size_per_job,
        watch=watch,
        events=events,
        events_per_job=events_per_job,
        events_per_file=events_per_file,
        seed=seed,
        output=output,
        overwrite=overwrite,
        merge_every=merge_every,
        build=build,
        send=send,
        image=image,
        here=here,
        copy_script=copy_script,
        pass_limits=pass_limits,
        env=env,
        cwd=cwd,
        stdout=stdout,
        stderr=stderr,
        not_before=not_before,
        expires=expires,
        scouts=scouts,
        retry_on=retry_on,
        max_failed=max_failed,
        pause_on=pause_on,
        pause_after=pause_after,
        goal=goal,
        notify=notify,
        owner=owner,
        name=name,
        key=key,
    )
    cluster = native(client)
    return Task(cluster, cluster.submit_command(encoded))


def submit_jobs(
    bodies: Iterable[bytes | str],
    *,
    body_type: str = "data",
    name: str = "",
    max_running: int | None = None,
    client: Client | None = None,
    **options: Unpack[Options],
) -> Task:
    """Submits a job for each of up to 10,000 bodies, for a `worker` that takes this `body_type`. Text is sent as UTF-8."""
    if isinstance(bodies, (bytes, str)):
        raise TypeError("bodies must be a list or other iterable, not a single body")
    encoded = [body.encode() if isinstance(body, str) else bytes(memoryview(body)) for body in bodies]
    task_options, cluster = encode(options, max_running=max_running), native(client)
    return Task(cluster, cluster.submit_bodies(task_options, name, body_type, encoded))


def history(
    by: str | Sequence[str] = (),
    *,
    where: Mapping[str, object] | None = None,
    since: str | float | timedelta = "7d",
    folder: Path | None = None,
    client: Client | None = None,
) -> list[dict[str, Any]]:
    """Sums up the jobs that have ended, as `moso history` does. The rows make a table for `pandas.DataFrame`.

    Args:
        by: The columns by which to group, such as "queue", "owner", "day" or "error".
        where: Columns, each with the value that a job must have.
        folder: Where the history is, also s3://BUCKET/KEY. Default: `$MOSO_HISTORY`, or the cluster's if it is on this machine.
    """
    folder = folder or os.environ.get("MOSO_HISTORY") or None
    columns = [column.strip().lower() for column in (by.split(",") if isinstance(by, str) else by)]
    only = [(column, str(value.id if isinstance(value, Task) else value)) for column, value in (where or {}).items()]
    cluster = or_default(client)._native
    rows: list[dict[str, Any]] = json.loads(cluster.history(columns, only, duration(since), folder))
    return rows
