"""Functions, arguments and values as they travel. The worker's `serve.py` describes their forms."""

from __future__ import annotations

import contextlib
import json
import os
import pickle
import site
import sys
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import cloudpickle

from .errors import Error, JobFailed, RemoteError, RemoteTraceback

if TYPE_CHECKING:
    from . import _native

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
PROTOCOL = 5
# Pickle takes these by itself, several times as fast.
PLAIN = frozenset([type(None), bool, int, float, str, bytes])


def dumps(value: object) -> bytes:
    pickled: bytes = cloudpickle.dumps(value, PROTOCOL)
    return pickled


def of_call(positional: tuple[Any, ...], named: dict[str, Any]) -> bytes:
    if not named and PLAIN.issuperset(map(type, positional)):
        return pickle.dumps((positional, named), PROTOCOL)
    return dumps((positional, named))


class Setup:
    """What an executor's functions find around them on a worker."""

    def __init__(self, env: Mapping[str, str], cwd: str | os.PathLike[str] | None) -> None:
        for name, value in env.items():
            if not isinstance(name, str) or not isinstance(value, str):
                raise TypeError(f"env must map text to text, not {name!r} to {value!r}")
        self.env, self.cwd = dict(env), None if cwd is None else os.path.abspath(cwd)
        self.executor = os.urandom(8).hex().encode()
        self.last: tuple[object, bytes] = (None, b"")

    def head(self) -> bytes:
        """It follows changes of the working folder and of the module path."""
        now = (self.cwd or os.getcwd(), list(sys.path))
        before, head = self.last
        if before != now:
            setup = {"python": PYTHON, "env": self.env, "cwd": now[0], "needs_cwd": self.cwd is not None, "path": own_folders()}
            head = b"%b\n%b\n" % (json.dumps(setup, sort_keys=True).encode(), self.executor)
            self.last = (now, head)
        return head

    def of_function(self, function: Callable[..., object]) -> bytes:
        if not callable(function):
            raise TypeError(f"{type(function).__name__!r} object is not callable")
        return self.head() + dumps(function)


def own_folders() -> list[str]:
    """Where the user's modules are. A worker has its own installed packages."""
    installed = {*site.getsitepackages(), site.getusersitepackages()}
    library = os.path.dirname(os.__file__)
    folders = (os.path.abspath(folder) for folder in sys.path if isinstance(folder, str))
    own = (folder for folder in folders if folder not in installed and not f"{folder}/".startswith(f"{library}/"))
    return list(dict.fromkeys(folder for folder in own if os.path.exists(folder)))


def name_of(function: object) -> str:
    """For a task. Everybody can see it, so it has nothing of the function's arguments."""
    function = getattr(function, "func", function)
    name = getattr(function, "__name__", None)
    return (name if isinstance(name, str) else type(function).__name__)[:60]


def values(client: _native.Client, end: _native.End, deletes: bool) -> list[Any]:
    """What the calls of a job have returned; or raises what one has raised. `deletes`: nobody will ask for them again."""
    job, value, failure = end
    if isinstance(value, str):
        file, value = value, client.read_file(value)
        if deletes:
            delete(client, file)
    if value is None:
        if failure is None:
            raise Error(f"job {job} has returned no value, because it is no call of a function: see its `output` in `jobs()`")
        state, why = failure
        raise JobFailed(f"job {job} is {state}: {why}" if state else why)
    kind, pickled = value[:1], memoryview(value)[1:]
    if kind == b"V":
        return [pickle.loads(pickled)]
    if kind == b"L":
        chunk: list[Any] = pickle.loads(pickled)
        return chunk
    if kind == b"E":
        raise exception(job, *pickle.loads(pickled))
    raise Error(f"job {job} has returned bytes that are not from Python")


def delete(client: _native.Client, file: str) -> None:
    # The cluster does it some days later anyway.
    with contextlib.suppress(Error):
        client.delete_file(file)


def exception(job: int, line: str, traceback: str, whole: bytes | None, parts: bytes | None) -> BaseException:
    error: BaseException = RemoteError(line)
    with contextlib.suppress(Exception):
        if whole is not None:
            found = pickle.loads(whole)
        else:
            kind, arguments, attributes = pickle.loads(parts or b"")
            found = kind.__new__(kind)
            BaseException.__setattr__(found, "args", arguments)
            vars(found).update(attributes)
            str(found)
        error = found if isinstance(found, BaseException) else error
    # A frozen data class would refuse an assignment.
    BaseException.__setattr__(error, "__cause__", RemoteTraceback(f"in job {job}\n{traceback.rstrip()}"))
    return error
