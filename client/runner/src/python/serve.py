"""Runs the calls that a worker sends, one after the other. It needs cloudpickle, but not moso's package.

usage: python -c SOURCE LIMIT     LIMIT: of a value, in bytes; standard input is a socket to the worker

A request has the numbers of REQUEST, a function unless it is the last one again, and the pickle of its arguments: a tuple of
positional and named ones, or a list of positional ones for several calls. A function is a line of JSON with the setup, a line
that names its executor, and its pickle.

A reply has the numbers of REPLY, the text of an exception, and a value. That begins with a letter: V for one pickled value, L
for a list of them, E for an exception as `raised` describes it.
"""

from __future__ import annotations

import sys

# The working folder must not hide the modules that follow.
sys.path[:] = [folder for folder in sys.path if folder]

import contextlib
import importlib
import json
import os
import pickle
import struct
import time
import traceback
from typing import Any

import cloudpickle

# Job, task, index, attempt, and the lengths of the function and the arguments.
REQUEST = struct.Struct("<QQIIII")
# RETURNED, RAISED or OUTDATED, CPU time in microseconds, and the lengths of the text and the value.
REPLY = struct.Struct("<BQII")
RETURNED, RAISED, OUTDATED = range(3)
VARIABLES = ("MOSO_JOB_ID", "MOSO_TASK_ID", "MOSO_ARRAY_INDEX", "MOSO_ATTEMPT")
PROTOCOL = 5
# Pickle takes these by itself, several times as fast.
PLAIN = (type(None), bool, int, float, str, bytes)
# Longer tracebacks lose their middle, in characters.
TRACEBACK_MAX = 100_000
LIMIT = int(sys.argv.pop())
STARTED = time.time()


def dumps(value: object) -> bytes:
    return pickle.dumps(value, PROTOCOL) if type(value) in PLAIN else cloudpickle.dumps(value, PROTOCOL)


def call(function: bytes, arguments: bytes) -> bytes:
    # Unpickled for each job, so that none sees what another has done to the function's variables.
    run, given = pickle.loads(function), pickle.loads(arguments)
    if isinstance(given, list):
        value = b"L" + dumps([run(*positional) for positional in given])
    else:
        value = b"V" + dumps(run(*given[0], **given[1]))
    if len(value) > LIMIT:
        advice = "write it to a file, and return the file's name"
        raise ValueError(f"the return value has {len(value)} bytes, the limit is {LIMIT}: {advice}")
    return value


def raised(error: BaseException) -> tuple[str, bytes]:
    """A line about the exception, and the pickle of that line, its traceback, and up to two pickles of itself.

    The second has its class, arguments and attributes, for a class whose constructor wants other arguments than it keeps.
    """
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals is globals():
        frames = frames.tb_next
    text = "".join(traceback.format_exception(type(error), error, frames))
    if len(text) > TRACEBACK_MAX:
        text = f"{text[: TRACEBACK_MAX // 2]}\n...\n{text[-TRACEBACK_MAX // 2 :]}"
    line, whole, parts = type(error).__qualname__, None, None
    with contextlib.suppress(Exception):
        line = f"{line}: {str(error)[:1000]}".removesuffix(": ")
    with contextlib.suppress(Exception):
        pickled = dumps(error)
        whole = pickled if len(pickled) < LIMIT // 2 else None
        if str(pickle.loads(pickled)) == str(error):
            return line, b"E" + pickle.dumps((line, text, whole, None), PROTOCOL)
    with contextlib.suppress(Exception):
        pickled = dumps((type(error), error.args, vars(error)))
        parts = pickled if len(pickled) < LIMIT // 2 else None
    return line, b"E" + pickle.dumps((line, text, None, parts), PROTOCOL)


class Surroundings:
    """The working folder and the module path, which each call finds as its executor has set them."""

    def __init__(self, setup: dict[str, Any]) -> None:
        self.setup = setup
        self.scratch = os.getcwd()
        self.executors: set[bytes] = set()
        sys.path[:0] = [folder for folder in setup["path"] if folder not in sys.path]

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
        try:
            os.chdir(self.setup["cwd"])
        except OSError:
            if self.setup["needs_cwd"]:
                raise
            os.chdir(self.scratch)


def serve() -> None:
    requests, replies = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(0), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    pid, streams, surroundings, function = os.getpid(), (sys.stdout, sys.stderr), None, b""
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    while len(head := requests.read(REQUEST.size)) == REQUEST.size:
        *numbers, function_bytes, argument_bytes = REQUEST.unpack(head)
        kind, line, value, began = RETURNED, "", b"", time.process_time_ns()
        if function_bytes:
            setup, executor, function = requests.read(function_bytes).split(b"\n", 2)
            surroundings = surroundings or Surroundings(json.loads(setup))
            kind = OUTDATED if surroundings.is_outdated_for(executor) else kind
        arguments = requests.read(argument_bytes)
        for name, number in zip(VARIABLES, numbers):
            os.environ[name] = str(number)
        try:
            if surroundings and kind != OUTDATED:
                surroundings.enter()
                value = call(function, arguments)
        except BaseException as error:
            kind, (line, value) = RAISED, raised(error)
        for stream in streams:
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
        if os.getpid() != pid:
            # The call has forked, and its child must not answer too.
            os._exit(kind)
        text = line.encode(errors="replace")
        replies.write(REPLY.pack(kind, (time.process_time_ns() - began) // 1000, len(text), len(value)) + text)
        replies.write(value)
        replies.flush()
        del arguments, value


serve()
