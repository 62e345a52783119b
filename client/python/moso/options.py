"""What the jobs of a task need, and where they run."""

from __future__ import annotations

import json
import math
import operator
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, TypedDict

COUNTS = ("cores", "gpus", "max_attempts")


class Options(TypedDict, total=False):
    """The keywords that `Executor`, `submit` and `submit_jobs` share. They mean what the options of `moso submit` mean.

    Sizes are text such as "4G", or a number of MiB. Times are text such as "2h", a number of seconds, or a `timedelta`.
    """

    queue: str | None
    """A name, or patterns such as "CERN*,BNL". Default: any queue."""
    cores: int | None
    memory: str | int | None
    disk: str | int | None
    gpus: int | None
    resources: Mapping[str, int] | None
    wall_time: str | float | timedelta | None
    tags: Sequence[str] | None
    priority: int | None
    max_attempts: int | None
    allow_overlap: bool | None
    group: str | None
    share: str | None
    label: str | None


def duration(time: str | float | timedelta) -> str:
    if isinstance(time, str):
        return time
    return f"{math.ceil(time.total_seconds() if isinstance(time, timedelta) else time)}s"


def encode(options: Options, **more: str) -> str:
    given: dict[str, Any] = {}
    for name, value in options.items():
        if name not in Options.__annotations__:
            raise TypeError(f"unexpected keyword {name!r}; valid options are {', '.join(Options.__annotations__)}")
        if value is not None:
            given[name] = value
    for name in given.keys() & {*COUNTS, "priority"}:
        given[name] = operator.index(given[name])
        least = 0 if name == "gpus" else 1
        if name in COUNTS and given[name] < least:
            raise ValueError(f"{name} must be at least {least}, not {given[name]}")
    for name in given.keys() & {"memory", "disk"}:
        given[name] = str(given[name])
    if "wall_time" in given:
        given["wall_time"] = duration(given["wall_time"])
    if "tags" in given:
        given["tags"] = [given["tags"]] if isinstance(given["tags"], str) else list(given["tags"])
    if "resources" in given:
        given["resources"] = dict(given["resources"])
    return json.dumps({**given, **more})
