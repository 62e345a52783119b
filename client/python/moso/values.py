"""What calls have returned or raised. The worker's `serve.py` describes the forms."""

from __future__ import annotations

import contextlib
import linecache
import re
from collections import deque
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from . import mismatches
from .errors import Error, JobFailed, RemoteError, RemoteTraceback
from .pickles import loads

if TYPE_CHECKING:
    from typing_extensions import TypeAlias

    from . import _native

    # Like an `End`, with the bytes of the value's file or the reason why they are missing.
    Fetched: TypeAlias = tuple[int, bytes | Exception | None, tuple[str, str] | None]

# So many files are read at once. Each may have 100 MiB.
READS = 8
FRAME_WITHOUT_SOURCE = re.compile(r'^( *(?:\| )?)  File "(.+)", line (\d+), in .*$(?!\n\1    )', re.MULTILINE)


def fetch(client: _native.Client, ends: Iterable[_native.End], deletes: bool) -> Iterator[Fetched]:
    """Reads the values that are in files, shortly before their turn. `deletes`: nobody will ask for them again."""
    left = deque(ends)
    del ends
    while left:
        group: deque[_native.End] = deque()
        files: list[str] = []
        while left and len(files) < READS:
            group.append(left.popleft())
            if isinstance(file := group[-1][1], str):
                files.append(file)
        read = deque(client.read_files(files) if files else ())
        if deletes and files:
            client.delete_files(files)
        while group:
            job, value, failure = group.popleft()
            yield job, read.popleft() if isinstance(value, str) else value, failure


def is_cancelled(end: Fetched) -> bool:
    return end[2] is not None and end[2][0] in ("cancelled", "closed")


def has_failed(end: Fetched) -> bool:
    """An exception is the value of a failed job. One that could not be read may be an exception too."""
    return end[2] is not None or not isinstance(end[1], bytes) or end[1].startswith(b"E")


def unpickled(end: Fetched) -> list[Any]:
    """What the calls of a job have returned; or raises what one has raised."""
    job, value, failure = end
    if isinstance(value, Exception):
        raise value
    if value is None:
        if failure is None:
            raise Error(f"job {job} has no return value because it is not a function call: see its `output` in `jobs()`")
        state, why = failure
        raise JobFailed(f"job {job} {'has' if state == 'failed' else 'is'} {state}: {why}" if state else why)
    kind, pickled = value[:1], memoryview(value)[1:]
    if value.endswith(b"R") and kind in b"VLE":
        mismatches.check_report(job, value)
    if kind == b"V":
        return [loads(pickled)]
    if kind == b"L":
        chunk: list[Any] = loads(pickled)
        return chunk
    if kind == b"E":
        raise exception(job, *loads(pickled))
    raise Error(f"job {job} returned data that is not a serialized Python value")


def is_remote(error: BaseException) -> bool:
    return isinstance(error.__cause__, RemoteTraceback)


def with_source(frame: re.Match[str]) -> str:
    """A worker has neither the cells of a notebook, nor a script that is only on this machine."""
    margin, file, number = frame.groups()
    source = linecache.getline(file, int(number)).strip()
    return f"{frame[0]}\n{margin}    {source}" if source else frame[0]


def exception(job: int, line: str, traceback: str, whole: bytes | None) -> BaseException:
    error: BaseException = RemoteError(line)
    with contextlib.suppress(Exception):
        found = None if whole is None else loads(whole)
        error = found if isinstance(found, BaseException) else error
    if isinstance(error, ModuleNotFoundError):
        mismatches.check_missing(job, error)
    traceback = FRAME_WITHOUT_SOURCE.sub(with_source, traceback)
    # A frozen data class would refuse an assignment.
    BaseException.__setattr__(error, "__cause__", RemoteTraceback(f"in job {job}\n{traceback.rstrip()}"))
    return error
