"""The cluster as an executor of `concurrent.futures`."""

from __future__ import annotations

import concurrent.futures
import itertools
import operator
import os
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from . import _native, maps, pickles
from .client import Client, native
from .limited import LimitedMap
from .options import Options, encode
from .surroundings import Setup
from .work import Work

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")
T = TypeVar("T")

# Without `max_workers`, Dask keeps this many calls going.
CALLS_AT_ONCE = 1_000
# An input without a length is read this many jobs ahead of the results.
BUFFER_JOBS = 10_000
# A named map of an input without a length can have so many jobs.
NAMED_JOBS = 4_000_000


class Executor(concurrent.futures.Executor):
    """Runs calls of functions as jobs, with the same minor version of Python as this process.

    Functions, arguments and values travel by cloudpickle. An exception is a call's result, and comes back with its traceback. A
    call whose worker is lost runs again.

    Args:
        max_workers: At most so many calls are in the cluster at once, and the others wait in this process. Default: no limit.
        client: The cluster. Default: that of `moso up`, `moso login` or the variables `MOSO_…`.
        here: Use this process's interpreter, working directory and environment variables, except obvious secrets. The workers
            must see the same files. Default: `$MOSO_HERE`, or false.
        env: Environment variables for the calls.
        cwd: Their working folder. Default: this process's, or a temporary one on a worker that lacks it.
        python: The interpreter or virtual environment that runs the calls, such as `sys.executable`. The workers must see it at
            the same path. Default: the worker's own Python.
        options: `queue`, `cores`, `memory`, `gpus`, `wall_time` and the other `moso.options.Options`.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        *,
        client: Client | None = None,
        here: bool | None = None,
        env: Mapping[str, str] | None = None,
        cwd: str | os.PathLike[str] | None = None,
        python: str | os.PathLike[str] | None = None,
        **options: Unpack[Options],
    ) -> None:
        if max_workers is not None and operator.index(max_workers) <= 0:
            raise ValueError("max_workers must be greater than 0")
        self._most, self._max_workers = max_workers, max_workers or CALLS_AT_ONCE
        self._setup = Setup(env or {}, cwd, python, here)
        self._options = encode(options, python=None if self._setup.interpreter else pickles.PYTHON)
        self._client, self._is_closed = native(client), False
        self._work = self._new_work()

    def _new_work(self) -> Work:
        work = Work(self._client, self._options, self._most)
        weakref.finalize(self, work.close).atexit = False
        return work

    def _open_work(self) -> Work:
        if self._is_closed:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if self._work.pid != os.getpid():
            self._work = self._new_work()
        self._work.hold()
        return self._work

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> concurrent.futures.Future[T]:
        """Runs `fn(*args, **kwargs)` as a job. Cancelling the future kills it, and the future's `job` is the job ID."""
        work = self._open_work()
        try:
            imports: pickles.Imports = {}
            arguments = pickles.of_call(args, kwargs, imports=imports)
            function = self._setup.of_function(fn, imports=imports)
        except Exception as error:
            failed: concurrent.futures.Future[T] = concurrent.futures.Future()
            failed.set_exception(error)
            return failed
        return work.started().submit(pickles.name_of(fn), function, arguments)

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        name: str | None = None,
    ) -> Iterator[T]:
        """Like `map`, with a job for each `chunksize` calls. Leaving the results before their end cancels the rest.

        Inputs with a length are submitted before this returns. Others are read 10,000 jobs ahead of the results, and may be endless.

        Args:
            timeout: Seconds from now, after which a missing result raises `TimeoutError`.
            buffersize: Submit only so many jobs ahead of the results that were read.
            name: Makes the map one task that is never cancelled by this process. The same call in another process submits only
                the rest, and `moso.task(name).results()` has the values for 30 days.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        for what, number in (("chunksize", chunksize), ("buffersize", 1 if buffersize is None else buffersize)):
            if operator.index(number) < 1:
                raise ValueError(f"{what} must be >= 1.")
        if name == "":
            raise ValueError("the name of a map must not be empty")
        if name is not None and self._most is not None:
            raise ValueError("max_workers cannot be used with a named map, which runs independently of this process")
        work, function = self._open_work(), self._setup.of_function(fn)
        lengths = [len(iterable) for iterable in iterables if isinstance(iterable, Sized)]
        ahead = buffersize or (None if lengths else BUFFER_JOBS)
        calls = zip(*iterables)
        if self._most is not None:
            limited = LimitedMap(work, (pickles.name_of(fn), function), maps.chunks(calls, chunksize), ahead)
            work.maps[limited] = None
            limited.begin()
            return limited.results(deadline, self)
        if name is None:
            sink = maps.Plain(self._client, work.calls, pickles.name_of(fn), function)
            feeder = maps.Feeder(calls, chunksize, sink, _native.InOrder(self._client))
        else:
            jobs = -(-min(lengths) // chunksize) if lengths else NAMED_JOBS
            feeder = self._resume(name, fn, calls, chunksize, jobs)
        results = maps.Results(work, feeder, ahead)
        results.begin()
        return results.read(deadline)

    def _resume(self, name: str, fn: Callable[..., T], calls: Iterator[tuple[Any, ...]], chunksize: int, jobs: int) -> maps.Feeder:
        from .digests import Digest

        # `python` and `python3` in one directory are the same installation.
        python = [os.path.dirname(self._setup.interpreter)] if self._setup.interpreter else []
        fixed: dict[str, object] = {
            "a different function (or different variables or modules used by it)": fn,
            "a different chunksize": chunksize,
            "a different env or python": [*sorted(self._setup.env.items()), *python],
            "a different working directory (cwd)": self._setup.folder(),
        }
        digest, first = Digest(name, fixed), list(itertools.islice(calls, 1))
        function = self._setup.of_function(fn, digest.classes, digest.modules(first))
        task = _native.NamedMap(self._client, self._options, name, function, jobs)
        feeder = maps.Feeder(itertools.chain(first, calls), chunksize, maps.Named(task, digest), _native.InOrder(self._client))
        maps.resume(feeder, task, digest, name)
        return feeder

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stops accepting calls. `wait` waits for pending calls; `cancel_futures` cancels those not yet started."""
        self._is_closed = True
        self._work.close(cancels=cancel_futures)
        if wait:
            self._work.join()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self._is_closed = True
        self._work.end(error)
        # For a subclass.
        self.shutdown()
        return False
