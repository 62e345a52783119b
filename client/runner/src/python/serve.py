"""Runs the calls that a worker sends, one after the other. It needs cloudpickle, but not moso's package.

usage: python -c SOURCE PROVENANCE LIMIT

PROVENANCE is the source of `provenance.py`, and LIMIT the maximum size of a value in bytes.
Standard input is a socket to the worker.

A request has the numbers of REQUEST, a function unless it is the last one again, and the pickle of its arguments: a tuple of
positional and named ones, or a list of positional ones for several calls. A function is a line of JSON with the setup, a line
that names its executor, and its pickle.

A reply has the numbers of REPLY, the text of an exception, a value, and an archive of new files. The value begins with a letter:
V for one pickled value, L for a list of them, E for an exception as `raised` describes it. If the setup asks for it, a report
of `provenance.py` may follow it.
"""

from __future__ import annotations

import sys

# The working folder must not hide the modules that follow.
sys.path[:] = [folder for folder in sys.path if folder]

import contextlib
import copy
import importlib
import io
import json
import os
import pickle
import signal
import struct
import time
import traceback
import types
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

import cloudpickle

LIBC: Any = None
# A Python that was built without libffi lacks it.
with contextlib.suppress(ImportError):
    import ctypes

    LIBC = ctypes.CDLL(None)

# Job, task, index, attempt, and the lengths of the function and the arguments.
REQUEST = struct.Struct("<QQIIII")
# One of the kinds below, whether processes are left, CPU time in microseconds, and the lengths of the three parts.
REPLY = struct.Struct("<B?QIII")
RETURNED, RAISED, OUTDATED, UNSUITABLE = range(4)
VARIABLES = ("MOSO_JOB_ID", "MOSO_TASK_ID", "MOSO_ARRAY_INDEX", "MOSO_ATTEMPT")
PROTOCOL = 5
PR_SET_CHILD_SUBREAPER = 36
# Pickle takes these by itself, several times as fast.
PLAIN = (type(None), bool, int, float, str, bytes)
# Longer tracebacks lose their middle, in characters.
TRACEBACK_MAX = 100_000
LIMIT = int(sys.argv.pop())
STARTED = time.time()
NO_SCRIPT = types.ModuleType("__main__")
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

if TYPE_CHECKING:
    import provenance
else:
    provenance = types.ModuleType("provenance")
    exec(sys.argv.pop(), vars(provenance))  # noqa: S102

if sys.version_info >= (3, 14):
    import multiprocessing

    # Only a forked process has the functions that came with the call, and fork is no longer the default. After
    # `set_start_method`, a call could not choose another method.
    vars(multiprocessing.context)["_default_context"]._default_context = multiprocessing.get_context("fork")


def rebuilt(kind: type[BaseException], base: Any, arguments: tuple[object, ...], state: dict[str, object]) -> object:
    """An exception, made by the constructor of its built-in base. This function travels with it."""
    error = base.__new__(kind, *arguments)
    base.__init__(error, *arguments)
    for name, value in state.items():
        # A frozen data class would refuse an assignment.
        object.__setattr__(error, name, value)
    return error


def survives_pickle(error: BaseException) -> bool:
    """Not if its constructor wants other arguments than it keeps."""
    with contextlib.suppress(Exception):
        return str(copy.copy(error)) == str(error)
    return False


class Pickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    def reducer_override(self, value: object) -> Any:
        if issubclass(type(value), BaseException) and not survives_pickle(cast(BaseException, value)):
            built_in = (kind for kind in type(value).__mro__ if kind.__module__ == "builtins")
            base: Any = next(kind for kind in built_in if issubclass(kind, BaseException))
            _, arguments, *state = base.__reduce__(value)
            return rebuilt, (type(value), base, arguments, state[0] if state else {})
        return super().reducer_override(value)


def dumps(value: object) -> bytes:
    if type(value) in PLAIN:
        return pickle.dumps(value, PROTOCOL)
    Pickler(file := io.BytesIO(), PROTOCOL).dump(value)
    return file.getvalue()


class UnsuitableError(Exception):
    """The call was pickled by a version of cloudpickle that this one cannot read. Another worker may be able to."""


class Script(types.ModuleType):
    """A job's `__main__`. Plain pickle, and so multiprocessing, looks there for the functions and classes that came with the call."""

    def __init__(self) -> None:
        super().__init__("__main__")
        self.__readers: list[pickle.Unpickler] = []

    def __call__(self, pickled: bytes) -> Any:
        """Unpickles. A method with a name would hide the script's function of that name."""
        self.__readers.append(reader := pickle.Unpickler(io.BytesIO(pickled)))
        try:
            return reader.load()
        except (AttributeError, ImportError) as error:
            if "'cloudpickle." not in str(error):
                raise
            own = f"cloudpickle {cloudpickle.__version__} of {sys.executable}"
            advice = "install the cloudpickle version that the job was submitted with"
            raise UnsuitableError(f"{own} cannot unpickle the function ({error}): {advice}") from None

    def __getattr__(self, name: str) -> object:
        for reader in reversed(self.__readers) if not name.startswith("__") else ():
            for _, value in sorted(reader.memo.copy().items()):
                if isinstance(value, (types.FunctionType, type)) and (value.__module__, value.__qualname__) == ("__main__", name):
                    setattr(self, name, value)
                    return value
        raise AttributeError(f"{name!r} was not sent to the worker: only the parts of the script that the function uses are sent")


def call(function: bytes, arguments: bytes) -> tuple[str, bytes]:
    """Returns a line about the failure that the value stands for, which is usually empty, and the value."""
    # Unpickled for each job, so that none sees what another has done to the function's variables or to its classes.
    getattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_ID", {}).clear()
    sys.modules["__main__"] = load = Script()
    try:
        run, given = load(function), load(arguments)
        return value_of(run, given)
    finally:
        sys.modules["__main__"] = NO_SCRIPT


def value_of(run: Callable[..., object], given: Any) -> tuple[str, bytes]:
    result: Any = None
    if isinstance(given, list):
        value = b"L" + dumps([run(*positional) for positional in given])
    else:
        value = b"V" + dumps(result := run(*given[0], **given[1]))
    if len(value) > LIMIT:
        advice = "write it to a file and return the file name"
        raise ValueError(f"the return value is {len(value)} bytes, but the limit is {LIMIT}: {advice}")
    # A Parsl app returns its exception instead of raising it.
    has_failed = type(result).__name__ == "RemoteExceptionWrapper" and type(result).__module__ == "parsl.app.errors"
    return summary(result.get_exception()) if has_failed else "", value


def summary(error: BaseException) -> str:
    with contextlib.suppress(Exception):
        return f"{type(error).__qualname__}: {str(error)[:1000]}".removesuffix(": ")
    return type(error).__qualname__


def raised(error: BaseException) -> tuple[str, bytes]:
    """A line about the exception, and the pickle of that line, its traceback, and its own pickle if it has one."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals is globals():
        frames = frames.tb_next
    text = "".join(traceback.format_exception(type(error), error, frames))
    if len(text) > TRACEBACK_MAX:
        text = f"{text[: TRACEBACK_MAX // 2]}\n...\n{text[-TRACEBACK_MAX // 2 :]}"
    line, whole = summary(error), None
    with contextlib.suppress(Exception):
        pickled = dumps(error)
        whole = pickled if len(pickled) < LIMIT // 2 else None
    return line, b"E" + pickle.dumps((line, text, whole), PROTOCOL)


class Variables:
    """Undoes a job's changes of `os.environ`. Those that a module makes while it is imported stay, as the module does."""

    def __init__(self) -> None:
        self.before: dict[bytes, bytes | None] = {}
        self.put, self.unset = os.putenv, os.unsetenv
        self.entries = {name.encode(): ctypes.create_string_buffer(64) for name in VARIABLES if LIBC}
        # `os.environ` calls these before it changes.
        os.putenv, os.unsetenv = self.noted(self.put), self.noted(self.unset)

    def noted(self, change: Callable[..., None]) -> Callable[..., None]:
        def note(name: str | bytes, *value: str | bytes) -> None:
            change(name, *value)
            key, frames = os.fsencode(name), traceback.walk_stack(sys._getframe())
            if any(frame.f_code.co_filename == "<frozen importlib._bootstrap>" for frame, _ in frames):
                self.before.pop(key, None)
            else:
                self.before.setdefault(key, os.environb.get(key))

        return note

    def put_own(self, name: bytes, value: bytes) -> None:
        """`os.putenv` never frees a value, which would cost 100 bytes for each job."""
        self.entries[name].value = b"%b=%b" % (name, value)
        LIBC.putenv(self.entries[name])

    def reset(self, numbers: list[int]) -> None:
        """Also sets the job's own variables."""
        noting, (os.putenv, os.unsetenv) = (os.putenv, os.unsetenv), (self.put, self.unset)
        while self.before:
            key, value = self.before.popitem()
            os.environb[key] = value or b""
            if value is None:
                del os.environb[key]
        os.putenv = self.put_own if LIBC else self.put  # type: ignore[assignment]
        for name, number in zip(VARIABLES, numbers):
            os.environ[name] = str(number)
        os.putenv, os.unsetenv = noting


class Surroundings:
    """The working folder, the umask and the module path, which each call finds as its executor has set them."""

    def __init__(self, setup: dict[str, Any]) -> None:
        self.setup = setup
        # For calls whose own directory this worker lacks. Temporary files go to its parent.
        self.private, self.is_private = os.path.join(os.getcwd(), "work"), False
        self.umask = os.umask(0o077)
        self.executors: set[bytes] = set()
        sys.path[:0] = [folder for folder in setup["path"] if folder not in sys.path]
        self.provenance = provenance.Provenance(setup["modules"], setup.get("copies")) if "modules" in setup else None

    def is_outdated_for(self, executor: bytes) -> bool:
        """Whether a module has changed since the start. It is checked at an executor's first call."""
        is_first, is_known = not self.executors, executor in self.executors
        self.executors.add(executor)
        if is_first or is_known:
            return False
        importlib.invalidate_caches()
        for module in list(sys.modules.values()):
            # Lazy modules would load at the first look at an attribute.
            with contextlib.suppress(AttributeError, KeyError, TypeError, OSError):
                if os.stat(object.__getattribute__(module, "__dict__")["__file__"]).st_ctime > STARTED - 1:
                    return True
        return False

    def enter(self) -> None:
        if (version := self.setup.get("version", VERSION)) != VERSION:
            advice = "functions cannot be sent to another minor version, so choose another interpreter with python="
            raise RuntimeError(f"{sys.executable} is Python {VERSION} on this worker, but the caller has {version}: {advice}")
        os.umask(self.umask)
        self.is_private = False
        try:
            os.chdir(self.setup["cwd"])
        except OSError as error:
            if self.setup["needs_cwd"]:
                error.strerror = f"this worker cannot enter the call's working directory: {error.strerror}"
                raise
            try:
                os.chdir(self.private)
            except FileNotFoundError:
                os.makedirs(self.private)
                os.chdir(self.private)
            self.is_private = True
        os.environ["PWD"] = os.getcwd()

    def has_new_files(self) -> bool:
        try:
            return self.is_private and bool(os.listdir(self.private))
        except FileNotFoundError:
            return False

    def pack_new_files(self) -> bytes:
        """An archive of the regular files in the private directory, or nothing if there are none."""
        import tarfile

        paths = [os.path.join(folder, name) for folder, _, names in os.walk(self.private) for name in names]
        paths = [path for path in paths if os.path.isfile(path) and not os.path.islink(path)]
        with tarfile.open(fileobj=(packed := Archive()), mode="w:gz", compresslevel=1) as archive:
            for path in paths:
                archive.add(path, os.path.relpath(path, self.private))
        return packed.getvalue() if paths else b""

    def delete_new_files(self) -> None:
        import shutil

        shutil.rmtree(self.private, ignore_errors=True)


class Archive(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + len(data) > LIMIT:
            advice = "write results to a shared directory, and temporary files to $TMPDIR"
            raise ValueError(f"cannot keep the call's new files, because they exceed {LIMIT >> 20} MiB when packed: {advice}")
        return super().write(data)


def has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def serve() -> None:
    if LIBC:
        # So that `has_children` also knows of what a shell has left in the background.
        LIBC.prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
    requests, replies = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(0), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    pid, streams, surroundings, function = os.getpid(), (sys.stdout, sys.stderr), None, b""
    variables, executor = Variables(), b""
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    while len(head := requests.read(REQUEST.size)) == REQUEST.size:
        *numbers, function_bytes, argument_bytes = REQUEST.unpack(head)
        kind, line, value, began = RETURNED, "", b"", time.process_time_ns()
        if function_bytes:
            setup, executor, function = requests.read(function_bytes).split(b"\n", 2)
            surroundings = surroundings or Surroundings(json.loads(setup))
            kind = OUTDATED if surroundings.is_outdated_for(executor) else kind
        arguments, files = requests.read(argument_bytes), b""
        variables.reset(numbers)
        try:
            if surroundings and kind != OUTDATED:
                surroundings.enter()
                line, value = call(function, arguments)
                kind = RAISED if line else RETURNED
                if not line and os.getpid() == pid and surroundings.has_new_files():
                    files = surroundings.pack_new_files()
        except UnsuitableError as error:
            kind, line = UNSUITABLE, str(error)
        except BaseException as error:
            kind, (line, value) = RAISED, raised(error)
        # An alarm would end a later call, and a stream that was replaced would take its output.
        signal.alarm(0)
        sys.stdout, sys.stderr = streams
        for stream in streams:
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
        if os.getpid() != pid:
            # The call has forked, and its child must not answer too.
            os._exit(kind)
        if surroundings and surroundings.has_new_files():
            surroundings.delete_new_files()
        report = surroundings.provenance.report(executor) if value and surroundings and surroundings.provenance else b""
        if len(value) + len(report) <= LIMIT:
            value += report
        text = line.encode(errors="replace")
        cpu = (time.process_time_ns() - began) // 1000
        replies.write(REPLY.pack(kind, has_children(), cpu, len(text), len(value), len(files)) + text)
        replies.write(value)
        replies.write(files)
        replies.flush()
        del arguments, value, files


serve()
