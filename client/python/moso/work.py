"""What an executor has begun, and how that ends: at a shutdown, at Ctrl-C, and with the program."""

from __future__ import annotations

import atexit
import os
import sys
from typing import Protocol

from . import _native
from .futures import Futures


class Map(Protocol):
    def cancel(self, kills: bool) -> None:
        """Submits no more, and cancels the calls that have not begun. `kills` the others too."""

    def finish(self, submits: bool, waits_if_named: bool) -> None:
        """Waits for its jobs. `submits` the rest of the input first, if nobody has begun to read the results."""


class Work:
    """It belongs to one process, and outlives the executor until all calls have ended."""

    def __init__(self, client: _native.Client, options: str, most: int | None) -> None:
        self.pid, self.client, self.most = os.getpid(), client, most
        self.calls = _native.Calls(client, options)
        self.futures: list[Futures] = []
        # Those whose results have not all been read.
        self.maps: dict[Map, None] = {}
        self.is_closed = False
        _finish_in_child()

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
        self.is_closed = True
        for futures in self.futures:
            futures.close(cancels, kills)
        for own in list(self.maps) if cancels or kills else ():
            own.cancel(kills)
        if kills:
            self.maps.clear()

    def join(self, submits: bool = True, waits_if_named: bool = True) -> None:
        """Raises what the input of a map has raised here."""
        # A callback would wait for itself.
        if self.pid != os.getpid() or any(futures.is_own_thread() for futures in self.futures):
            return
        errors = []
        for own in list(self.maps):
            try:
                own.finish(submits, waits_if_named)
            except Exception as error:
                errors.append(error)
            self.maps.pop(own, None)
        for futures in self.futures:
            futures.join()
        _unfinished.discard(self)
        if errors:
            raise errors[0]

    def end(self, error: BaseException | None, waits_if_named: bool = True) -> None:
        """Ends it after a block or a program that has raised `error`. Ctrl-C reaches the processes of a local pool too."""
        try:
            self.close(kills=isinstance(error, KeyboardInterrupt))
            self.join(error is None, waits_if_named)
        except KeyboardInterrupt:
            self.close(kills=True)
            self.join()
            raise

    def hold(self) -> None:
        """The program waits for it before it ends."""
        if self not in _unfinished:
            _unfinished.difference_update([old for old in list(_unfinished) if old.pid != self.pid or old.is_over()])
            _unfinished.add(self)

    def is_over(self) -> bool:
        return self.is_closed and not self.maps and not any(thread.is_alive() for own in self.futures for thread in own.threads)


_unfinished: set[Work] = set()
_children: set[int] = set()


@atexit.register
def _finish() -> None:
    """As with the standard executors, a program ends only after its calls. Named maps need not wait."""
    # At a prompt, this would be any earlier error.
    error = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
    raised: BaseException | None = None
    for work in list(_unfinished):
        try:
            work.end(error, waits_if_named=False)
        except BaseException as new:
            raised, error = new, new if isinstance(new, KeyboardInterrupt) else error
    if raised:
        raise raised


def _finish_in_child() -> None:
    """A process that `multiprocessing` has forked ends without `atexit`."""
    processes = sys.modules.get("multiprocessing")
    if processes and processes.parent_process() and os.getpid() not in _children:
        from multiprocessing.util import Finalize

        _children.add(os.getpid())
        Finalize(None, _finish, exitpriority=0)
