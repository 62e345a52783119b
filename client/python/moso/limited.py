"""`Executor.map` under `max_workers`, for which only futures wait their turn."""

from __future__ import annotations

import concurrent.futures
import contextlib
import itertools
import os
import threading
import time
from collections import deque
from collections.abc import Iterator
from typing import Any

from . import pickles
from .futures import Future, Futures
from .work import Work


class LimitedMap:
    def __init__(self, work: Work, function: tuple[str, bytes], chunks: Iterator[list[Any]], ahead: int | None) -> None:
        """`ahead`: so many jobs are submitted before their turn."""
        self.work, self.function, self.chunks, self.ahead = work, function, chunks, ahead
        self.unread: deque[Future] = deque()
        self.is_read = self.is_done = False
        # It comes after the results before it.
        self.error: BaseException | None = None
        self.lock = threading.RLock()
        # The executor's take no calls after its shutdown.
        self.own: Futures | None = None

    def begin(self) -> None:
        self.feed(self.ahead)
        if self.error:
            self.cancel(kills=True)
            raise self.error

    def feed(self, jobs: int | None) -> None:
        with self.lock:
            try:
                for _ in itertools.count() if jobs is None else range(jobs):
                    if self.is_done or (chunk := next(self.chunks, None)) is None:
                        self.is_done = True
                        return
                    self.unread.append(self.submit(pickles.dumps(chunk)))
            except Exception as error:
                self.is_done, self.error = True, error

    def submit(self, arguments: bytes) -> Future:
        if not self.own:
            # Another thread may shut it down just now.
            with contextlib.suppress(RuntimeError):
                if not self.work.is_closed:
                    return self.work.started().submit(*self.function, arguments, is_chunk=True)
            # The limit holds for both together.
            for futures in self.work.futures:
                if not futures.is_own_thread():
                    futures.join()
            self.own = Futures(self.work.client, self.work.calls, self.work.most)
        return self.own.submit(*self.function, arguments, is_chunk=True)

    def results(self, deadline: float | None, executor: object) -> Iterator[Any]:
        """It holds the `executor`, which would be shut down with its last reference."""
        self.is_read = True
        try:
            while self.unread:
                values = deque(self.unread[0].result(None if deadline is None else deadline - time.monotonic()))
                self.unread.popleft()
                while values:
                    yield values.popleft()
                self.feed(1)
            if self.error:
                raise self.error
        finally:
            self.work.maps.pop(self, None)
            # In a forked child, the jobs are the parent's.
            if self.work.pid == os.getpid():
                self.cancel(kills=True)

    def cancel(self, kills: bool) -> None:
        if not self.is_done:
            self.is_done, self.error = True, concurrent.futures.CancelledError()
        for future in reversed(list(self.unread)) if kills else ():
            future.cancel()
        if self.own:
            self.own.close(cancels=True)

    def finish(self, submits: bool, waits_if_named: bool) -> None:
        waited = 0
        while True:
            concurrent.futures.wait(futures := list(self.unread)[waited:])
            if self.is_done or self.is_read or not submits:
                break
            waited += len(futures)
            self.feed(self.ahead)
            if self.error:
                concurrent.futures.wait(list(self.unread))
                raise self.error
        if self.is_done and self.own:
            self.own.close()
