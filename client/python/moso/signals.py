"""Handles Ctrl-C and SIGTERM for a worker, but not in the processes that its jobs fork."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Optional

Handler = Callable[[int, Optional[FrameType]], object]

# The handlers from before a worker's, by signal.
_replaced: dict[signal.Signals, Handler | int] = {}
# The signal masks of the threads that are forking.
_forking = threading.local()


@contextlib.contextmanager
def handling(handler: Handler) -> Iterator[None]:
    """Does nothing outside the main thread, which alone may handle signals."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    for number in (signal.SIGINT, signal.SIGTERM):
        before = signal.getsignal(number)
        _replaced[number] = signal.SIG_DFL if before is None else before
        signal.signal(number, handler)
    try:
        yield
    finally:
        _restore_handlers()


def _restore_handlers() -> None:
    for number, handler in _replaced.items():
        signal.signal(number, handler)
    _replaced.clear()


def _block() -> None:
    """Python would discard a signal that reached the child before its handlers are restored."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, list(_replaced))


def _unblock() -> None:
    mask: Iterable[int] = _forking.mask
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _begin_child() -> None:
    _restore_handlers()
    _unblock()


os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_begin_child)
