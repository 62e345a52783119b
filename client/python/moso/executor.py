"""The cluster as an executor of `concurrent.futures`."""

from __future__ import annotations

import atexit
import concurrent.futures
import operator
import os
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from . import _native, maps, pickles
from .client import Client, native
from .futures import Futures
from .options import Options, encode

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


class _Work:
    """What an executor has begun in one process. It outlives the executor, until all calls have ended."""

    def __init__(self, client: _native.Client, options: str, most: int | None) -> None:
        self.pid, self.client, self.most = os.getpid(), client, most
        self.calls = _native.Calls(client, options)
        self.futures: list[Futures] = []
        # Maps whose results nobody has begun to read.
        self.unstarted: dict[maps.Feeder, None] = {}

    def started(self) -> Futures:
        if not self.futures:
            new = Futures(self.client, self.calls, self.most)
            # Another thread may have been faster.
            self.futures.append(new)
            if self.futures[0] is not new:
                new.close()
        return self.futures[0]

    def close(self, cancels: bool = False, kills: bool = False) -> None:
        if self.pid != os.getpid():
            return
        for futures in self.futures:
            futures.close(cancels, kills)
        for feeder in list(self.unstarted):
            if cancels or kills:
                feeder.is_done, feeder.error = True, feeder.error or concurrent.futures.CancelledError()
                feeder.sink.cancel()
                self.unstarted.pop(feeder, None)

    def join(self) -> None:
        if self.pid != os.getpid():
            return
        for feeder in list(self.unstarted):
            feeder.feed_all()
            maps.await_all(self.client, feeder)
            self.unstarted.pop(feeder, None)
        for futures in self.futures:
            futures.join()
        _unfinished.discard(self)

    def is_idle(self) -> bool:
        return not self.unstarted and not any(thread.is_alive() for futures in self.futures for thread in futures.threads)


_unfinished: set[_Work] = set()


@atexit.register
def _finish() -> None:
    """As with the standard executors, a program ends only after its calls. Named maps need not wait."""
    for work in list(_unfinished):
        for feeder in [feeder for feeder in work.unstarted if isinstance(feeder.sink, maps.Named) and work.pid == os.getpid()]:
            feeder.feed_all()
            del work.unstarted[feeder]
        work.close()
        work.join()


class Executor(concurrent.futures.Executor):
    """Runs calls of functions as jobs, on workers that have the same minor version of Python.

    Functions, arguments and values travel by cloudpickle. An exception is a call's result, and comes back with its traceback. A
    call whose worker is lost runs again.

    Args:
        max_workers: At most so many calls are in the cluster at once, and the others wait in this process. Default: no limit.
        client: The cluster. Default: that of `moso up`, `moso login` or the variables `MOSO_…`.
        env: Environment variables for the calls.
        cwd: Their working folder. Default: this process's, or a temporary one on a worker that lacks it.
        options: `queue`, `cores`, `memory`, `gpus`, `wall_time` and the other `moso.options.Options`.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        *,
        client: Client | None = None,
        env: Mapping[str, str] | None = None,
        cwd: str | os.PathLike[str] | None = None,
        **options: Unpack[Options],
    ) -> None:
        if max_workers is not None and operator.index(max_workers) <= 0:
            raise ValueError("max_workers must be greater than 0")
        self._most, self._max_workers = max_workers, max_workers or CALLS_AT_ONCE
        self._options, self._setup = encode(options, python=pickles.PYTHON), pickles.Setup(env or {}, cwd)
        self._client, self._is_closed = native(client), False
        self._work = self._new_work()

    def _new_work(self) -> _Work:
        work = _Work(self._client, self._options, self._most)
        _unfinished.difference_update([old for old in list(_unfinished) if old.pid != work.pid or old.is_idle()])
        weakref.finalize(self, work.close).atexit = False
        return work

    def _open_work(self) -> _Work:
        if self._is_closed:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if self._work.pid != os.getpid():
            self._work = self._new_work()
        _unfinished.add(self._work)
        return self._work

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> concurrent.futures.Future[T]:
        """Runs `fn(*args, **kwargs)` as a job. Cancelling the future kills it, and the future's `job` is its number."""
        work = self._open_work()
        try:
            function, arguments = self._setup.of_function(fn), pickles.of_call(args, kwargs)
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

        Inputs with a length are submitted before this returns. Others are read as the results are, and may be endless.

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
        if name is not None and (self._most is not None or not name):
            raise ValueError("a named map needs a name, and goes on without this process, so max_workers cannot limit it")
        work, function = self._open_work(), self._setup.of_function(fn)
        lengths = [len(iterable) for iterable in iterables if isinstance(iterable, Sized)]
        ahead = buffersize or (None if lengths else BUFFER_JOBS)
        calls = zip(*iterables)
        if self._most is not None:
            return self._map_of_futures(work, (pickles.name_of(fn), function), maps.chunks(calls, chunksize), ahead, deadline)
        ends = _native.InOrder(self._client)
        if name is None:
            feeder = maps.Feeder(calls, chunksize, maps.Plain(self._client, work.calls, pickles.name_of(fn), function), ends)
        else:
            from .digests import Digest

            jobs = -(-min(lengths) // chunksize) if lengths else NAMED_JOBS
            task, digest = _native.NamedMap(self._client, self._options, name, function, jobs), Digest()
            digest.add((fn, chunksize, self._setup.env))
            feeder = maps.Feeder(calls, chunksize, maps.Named(task, digest), ends)
            maps.resume(feeder, task, digest, name)
        maps.begin(feeder, ahead)
        work.unstarted[feeder] = None
        return maps.results(self._client, feeder, ahead, deadline, name is None, lambda: work.unstarted.pop(feeder, None))

    def _map_of_futures(
        self, work: _Work, function: tuple[str, bytes], chunks: Iterator[list[Any]], ahead: int | None, deadline: float | None
    ) -> Iterator[Any]:
        """Only futures wait for their turn under `max_workers`."""
        futures = work.started()
        open_calls: deque[concurrent.futures.Future[Any]] = deque()

        def fill() -> None:
            while (ahead is None or len(open_calls) < ahead) and (chunk := next(chunks, None)):
                open_calls.append(futures.submit(*function, pickles.dumps(chunk), is_chunk=True))

        def results() -> Iterator[Any]:
            try:
                while open_calls:
                    values = deque(open_calls[0].result(None if deadline is None else deadline - time.monotonic()))
                    open_calls.popleft()
                    while values:
                        yield values.popleft()
                    fill()
            finally:
                while open_calls:
                    open_calls.pop().cancel()

        fill()
        return results()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls, and with `wait` waits for the others. `cancel_futures` cancels those that have not begun."""
        self._is_closed = True
        self._work.close(cancels=cancel_futures)
        if wait:
            self._work.join()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        # Ctrl-C reaches the processes of a local pool too.
        if isinstance(error, KeyboardInterrupt):
            self._work.close(kills=True)
        self.shutdown()
        return False
