"""Schedules, which submit a task whenever their cron expression matches."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any, Literal

from . import _native
from .awaitables import awaitable, blocking
from .client import Client, native, or_default
from .options import Duration, Options, Path, counted, duration, encode

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ._native import Request
    from .tasks import Task

Overlap = Literal["skip", "allow"]
Missed = Literal["run-once", "skip"]


class Schedule:
    """A schedule in the cluster. Reading any attribute except `name` and `owner` queries the cluster."""

    def __init__(self, client: _native.Client, view: Mapping[str, Any]) -> None:
        self._client, self._schedules = client, _native.Schedules(client)
        self.name: str = view["name"]
        self.owner: str = view["owner"]

    def __repr__(self) -> str:
        return f"moso.get_schedule({self.name!r}, owner={self.owner!r})"

    @blocking
    def view(self) -> Request[dict[str, Any]]:
        """Its settings, counters and last error, with the keys of `moso schedule list --json`."""
        return self._schedules.info((self.owner, self.name)).then(json.loads)

    @property
    def next_runs(self) -> list[datetime]:
        """The next five periods, in UTC. The list is empty while the schedule is paused."""
        return [datetime.fromtimestamp(ms / 1000, timezone.utc) for ms in self.view()["next_ms"]]

    @property
    def last_task(self) -> Task | None:
        """The task that it submitted last, if any."""
        id = self.view()["last_task_id"]
        return None if id is None else self._task(id)

    def _task(self, id: int) -> Task:
        # This import is slow, and users of `Queue` rarely need it.
        from .tasks import Task

        return Task(self._client, id)

    @blocking
    def run_now(self) -> Request[Task]:
        """Submits its task once, with your rights. The schedule does not count that task or wait for it."""
        return self._schedules.run_now((self.owner, self.name)).then(self._task)

    @blocking
    def pause(self) -> Request[None]:
        """Stops submitting tasks. Tasks that were already submitted continue."""
        return self._schedules.pause((self.owner, self.name))

    @blocking
    def resume(self) -> Request[None]:
        """Continues with the next period. Periods that passed during the pause get no task."""
        return self._schedules.resume((self.owner, self.name))

    @blocking
    def renew(self) -> Request[None]:
        """Declares the schedule again with your present rights. One that needs an operator's rights expires without this."""
        return self._schedules.renew((self.owner, self.name))

    @blocking
    def remove(self) -> Request[None]:
        """Removes the schedule. Tasks that were already submitted continue."""
        return self._schedules.remove((self.owner, self.name))

    view_async = awaitable(view)
    run_now_async = awaitable(run_now)
    pause_async = awaitable(pause)
    resume_async = awaitable(resume)
    renew_async = awaitable(renew)
    remove_async = awaitable(remove)


def encode_timing(name: str, cron: str, time_zone: str, overlap: Overlap, missed: Missed, expires_after: Duration | None) -> str:
    timing = {"name": name, "cron": cron, "time_zone": str(time_zone), "overlap": overlap, "missed": missed}
    return json.dumps({**timing, "expires_after": None if expires_after is None else duration(expires_after)})


def schedule(
    name: str,
    cron: str,
    command: str | Sequence[Path],
    *,
    time_zone: str = "UTC",
    overlap: Overlap = "skip",
    missed: Missed = "run-once",
    expires_after: Duration | None = None,
    count: int | None = None,
    max_running: int | None = None,
    send: Path | Iterable[Path] | None = None,
    build: str | Sequence[Path] | None = None,
    image: Path | None = None,
    here: bool | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    output: Path | None = None,
    stdout: Path | None = None,
    stderr: Path | None = None,
    retry_on: str | Iterable[str] | None = None,
    max_failed: int | None = None,
    notify: str | Iterable[str] | None = None,
    owner: str | None = None,
    overwrite: bool = False,
    client: Client | None = None,
    **options: Unpack[Options],
) -> Schedule:
    """Creates a schedule that submits a command periodically, or replaces your schedule of the same name.

    The command, and the keywords that are not described here, mean the same as in `submit`.

    Args:
        cron: "MINUTE HOUR DAY MONTH WEEKDAY", optionally with seconds first, or a word such as "@daily".
        time_zone: The time zone of the expression, such as "Europe/Zurich".
        overlap: Whether to skip a period or allow another task if the previous task has not ended.
        missed: After an outage, whether to run the latest missed period, or skip it if it is over five minutes late.
        expires_after: Jobs that are not running this long after their submission are closed.
    """
    encoded = encode(
        options,
        argv=command,
        array=None if count is None else counted("count", count),
        max_running=max_running,
        send=send,
        build=build,
        image=image,
        here=here,
        env=env,
        cwd=cwd,
        output=output,
        stdout=stdout,
        stderr=stderr,
        retry_on=retry_on,
        max_failed=max_failed,
        notify=notify,
        owner=owner,
        overwrite=overwrite,
    )
    timing, cluster = encode_timing(name, cron, time_zone, overlap, missed, expires_after), native(client)
    return Schedule(cluster, json.loads(_native.Schedules(cluster).put(timing, encoded)))


@blocking
def get_schedule(name: str, *, owner: str | None = None, client: Client | None = None) -> Request[Schedule]:
    """Finds one of your schedules, or one of another owner. Raises `NotFound` if there is none."""
    cluster = or_default(client)._native
    return _native.Schedules(cluster).info((owner or "", name)).then(lambda view: Schedule(cluster, json.loads(view)))


get_schedule_async = awaitable(get_schedule)


def schedules(*, owner: str | None = None, client: Client | None = None) -> list[Schedule]:
    """Lists the schedules of one owner or of everybody, sorted by owner and name."""
    cluster = native(client)
    return [Schedule(cluster, view) for view in json.loads(_native.Schedules(cluster).all(owner))]
