"""Encodes payloads, and the options of jobs."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, TypedDict

from .._native import TraceContext
from ..options import Duration, counted, words

# NaN and infinity are not JSON, and other languages would reject them.
to_json = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode


class JobOptions(TypedDict, total=False):
    """The keywords of `Queue.schedule`. `Queue.enqueue` describes them."""

    timeout: Duration | None
    max_attempts: int | None
    backoff: tuple[Duration, Duration] | None
    priority: int | None
    cores: int | None
    memory: str | int | None
    gpus: int | None
    tags: Sequence[str] | None
    uses: Sequence[str] | None
    task_name: str | None


class BulkOptions(JobOptions, total=False):
    """The keywords of `Queue.enqueue_all`."""

    delay: Duration | None
    run_at: datetime | None
    trace_context: TraceContext | None


class EnqueueOptions(BulkOptions, total=False):
    """The keywords of `Queue.enqueue`."""

    unique_key: str | int | None
    unique_until_started: str | int | None


def duration(time: Duration) -> str:
    """Keeps milliseconds, unlike the options of tasks."""
    if isinstance(time, str):
        return time
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    return f"{max(0, math.ceil(seconds * 1000))}ms"


def _as_json(name: str, value: Any) -> object:
    """Converts a keyword's value to the one form that the native module reads."""
    if name in ("delay", "timeout", "outage_grace", "shutdown_timeout", "stop_timeout", "idle_timeout"):
        return duration(value)
    if name == "backoff":
        return [duration(time) for time in value]
    if name in ("tags", "uses", "queues"):
        return words(value)
    if name in ("cores", "gpus"):
        return counted(name, value)
    if name == "unique_until_started" and isinstance(value, bool):
        raise TypeError("unique_until_started takes the key itself, not True or False")
    if name in ("unique_key", "unique_until_started", "memory"):
        return str(value)
    if name == "run_at":
        if not isinstance(value, datetime):
            raise TypeError(f"run_at must be a datetime, not {value!r}: for a time from now, pass delay")
        return value.timestamp()
    return value


def encode(options: Mapping[str, object], allowed: type | None = None) -> str:
    """Encodes keywords, which must be fields of `allowed` if that is given. `None` selects the default."""
    if not options:
        return "{}"
    if allowed and (unknown := options.keys() - allowed.__annotations__):
        raise TypeError(f"unexpected keyword {min(unknown)!r}; valid options are {', '.join(allowed.__annotations__)}")
    given = {name: _as_json(name, value) for name, value in options.items() if value is not None and name != "trace_context"}
    if "unique_key" in given and "unique_until_started" in given:
        raise ValueError("specify unique_key or unique_until_started, not both")
    return to_json(given)
