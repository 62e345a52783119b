"""Awaits requests in asyncio's event loops. Each loop watches one socket, whatever the number of its requests."""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import os
import weakref
from typing import TypeVar

from .. import _native

T = TypeVar("T")


class _Waiters:
    """The requests of one loop. Only that loop keeps this alive, so closing the loop closes the socket."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        # While this holds the loop, no other loop can get its `id`.
        self.loop, self.inbox, self.keys = loop, _native.Inbox(), itertools.count()
        self.futures: dict[int, asyncio.Future[None]] = {}
        # The loop would otherwise keep the first caller's context variables for good.
        contextvars.Context().run(loop.add_reader, self.inbox.fileno(), self.wake)

    def wake(self) -> None:
        for key in self.inbox.take():
            future = self.futures.get(key)
            if future is not None and not future.done():
                future.set_result(None)


# By process and loop, because a forked child must not read its parent's socket.
_waiters: weakref.WeakValueDictionary[tuple[int, int], _Waiters] = weakref.WeakValueDictionary()


async def complete(request: _native.Request[T]) -> T:
    """Runs a request. Cancelling the caller ends the request, like dropping its future in Rust."""
    loop = asyncio.get_running_loop()
    owner = os.getpid(), id(loop)
    waiters = _waiters.get(owner)
    if waiters is None:
        waiters = _waiters[owner] = _Waiters(loop)
    key = next(waiters.keys)
    future = waiters.futures[key] = loop.create_future()
    try:
        request.start(waiters.inbox, key)
        await future
        return request.result()
    finally:
        del waiters.futures[key]
        request.cancel()
