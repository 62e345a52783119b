"""Calls that have futures. One thread submits those that have gathered, and another gives them their results."""

from __future__ import annotations

import concurrent.futures
import contextlib
import threading
from collections import deque
from typing import Any

from . import _native, values
from .errors import Error
from .waiting import PATIENCE, Warner, log

# Maximum number of calls that are submitted at once.
BATCH_CALLS = 5_000
LARGE_BYTES = 1 << 20
# `submit` waits while this many bytes have not been sent.
UNSENT_BYTES = 256 << 20


class Future(concurrent.futures.Future[Any]):
    """The result of a call. It is pending until its job has ended, and `cancel` kills the job."""

    job: int | None = None
    """The job ID, once the job has been submitted."""

    def __init__(self, owner: Futures, is_chunk: bool) -> None:
        super().__init__()
        self._is_chunk = is_chunk
        self._owner: Futures | None = owner
        self._file: str | None = None

    def cancel(self) -> bool:
        owner = self._owner
        if not super().cancel():
            return False
        with self._condition:
            is_first, self._owner = self._owner is not None, None
        if owner and is_first:
            # Only this tells `wait` and `as_completed`.
            self.set_running_or_notify_cancel()
            owner.cancelled(self)
        return True

    def _end(self, value: object, error: BaseException | None) -> None:
        # It may have been cancelled.
        with contextlib.suppress(concurrent.futures.InvalidStateError):
            if error is None:
                self.set_result(value)
            else:
                self.set_exception(error)
            self._owner = None


class Futures:
    def __init__(self, client: _native.Client, calls: _native.Calls, most: int | None) -> None:
        """`most`: so many calls are in the cluster at once."""
        self.client, self.calls, self.most = client, calls, most
        self.ends = _native.Ends(client)
        self.changed = threading.Condition()
        # With the name of the function, the function and its arguments.
        self.unsent: deque[tuple[Future, str, bytes, bytes]] = deque()
        self.unsent_bytes = 0
        self.sent: dict[int, Future] = {}
        self.to_kill: list[int] = []
        self.is_closed = self.is_all_sent = self.cancels = self.kills = False
        self.threads = [threading.Thread(target=work, name="moso", daemon=True) for work in (self.send_all, self.collect_all)]
        for thread in self.threads:
            thread.start()

    def submit(self, name: str, function: bytes, arguments: bytes, is_chunk: bool = False) -> Future:
        """`is_chunk`: the arguments are those of several calls, and the result is a list."""
        future = Future(self, is_chunk)
        with self.changed:
            # Only for the network. Room under `most` comes from the thread that runs callbacks, which may need the caller.
            while self.unsent_bytes > UNSENT_BYTES and self.room() > 0 and not self.is_own_thread():
                self.changed.wait()
            if self.is_closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self.unsent and self.unsent[-1][2] == function:
                function = self.unsent[-1][2]
            self.unsent.append((future, name, function, arguments))
            self.unsent_bytes += len(arguments)
            self.changed.notify_all()
        return future

    def cancelled(self, future: Future) -> None:
        with self.changed:
            if future.job is not None and future.job in self.sent:
                self.to_kill.append(future.job)
                self.changed.notify_all()

    def close(self, cancels: bool = False, kills: bool = False) -> None:
        """`cancels` the calls that have not begun, and `kills` the others too."""
        with self.changed:
            self.is_closed = True
            self.cancels |= cancels
            # Those that a slot is free for count as begun, as in the standard library.
            spared = 0 if kills or self.most is None else max(0, self.most - len(self.sent))
            unwanted = [call[0] for call in self.unsent][spared:] if cancels or kills else []
            unwanted += self.sent.values() if kills else []
            self.kills |= kills
            self.changed.notify_all()
        for future in unwanted:
            future.cancel()

    def join(self) -> None:
        for thread in self.threads:
            thread.join()

    def is_own_thread(self) -> bool:
        return threading.current_thread() in self.threads

    def room(self) -> int:
        return BATCH_CALLS if self.most is None else min(BATCH_CALLS, self.most - len(self.sent))

    def must_spare(self) -> bool:
        return self.cancels and self.most is None and bool(self.sent)

    def send_all(self) -> None:
        has_spared = False
        while True:
            with self.changed:
                while not (
                    self.to_kill
                    or (self.unsent and self.room() > 0)
                    or (self.must_spare() and not has_spared)
                    or (self.is_closed and not self.unsent and not self.sent)
                ):
                    self.changed.wait()
                if self.is_closed and not self.unsent and not self.sent:
                    self.is_all_sent = True
                    return self.ends.wake()
                to_kill, self.to_kill = self.to_kill, []
                batch = [self.unsent.popleft() for _ in range(min(len(self.unsent), self.room()))]
                self.unsent_bytes -= sum(len(call[3]) for call in batch)
                to_finish = list(self.sent) if self.must_spare() and not has_spared and not batch else []
                self.changed.notify_all()
            self.send([call for call in batch if not call[0].cancelled()])
            del batch
            has_spared |= bool(to_finish)
            self.kill(to_kill, spares_running=False)
            self.kill(to_finish, spares_running=True)

    def kill(self, jobs: list[int], spares_running: bool) -> None:
        try:
            if jobs:
                self.client.kill(jobs, [], spares_running)
        except Error as error:
            log.warning("moso: %d cancelled jobs, such as %d, may still be running: %s", len(jobs), jobs[0], error)
            if not spares_running:
                self.forget(jobs)

    def forget(self, jobs: list[int]) -> list[Future]:
        with self.changed:
            self.changed.notify_all()
            return [self.sent.pop(job) for job in jobs if job in self.sent]

    def send(self, batch: list[tuple[Future, str, bytes, bytes]]) -> None:
        while batch:
            try:
                _, first, end, files = self.calls.submit_each(batch[0][1], [call[2:] for call in batch])
            except Exception as error:
                if batch[1:] and any(len(call[2]) + len(call[3]) > LARGE_BYTES for call in batch):
                    # The cluster may have refused only its file, and the other calls need not fail.
                    self.send(batch[: len(batch) // 2])
                    return self.send(batch[len(batch) // 2 :])
                for call in batch:
                    call[0]._end(None, error)
                return
            futures, batch = [call[0] for call in batch[: end - first]], batch[end - first :]
            with self.changed:
                for job, future in enumerate(futures, first):
                    future.job, self.sent[job] = job, future
                    self.to_kill += [job] if future.cancelled() else []
                for job, file in files:
                    self.sent[job]._file = file
                self.changed.notify_all()
            self.ends.add(first, end)
            for future in futures if self.kills else ():
                future.cancel()

    def collect_all(self) -> None:
        warner = Warner(self.client)
        while not self.is_all_sent:
            try:
                ends = self.ends.next(PATIENCE)
            except Error as error:
                for future in self.forget(list(self.sent)):
                    future._end(None, error)
                self.ends = _native.Ends(self.client)
                continue
            with self.changed:
                oldest = next(iter(self.sent), None)
            if ends or oldest is None:
                warner.heard()
            else:
                warner.waits_for(oldest)
            self.collect_ended(ends)
            del ends

    def collect_ended(self, ends: list[_native.End]) -> None:
        # First, so that slow callbacks do not hold up the next calls.
        futures = {future.job: future for future in self.forget([end[0] for end in ends])}
        files = []
        for end in values.fetch(self.client, ends, deletes=True):
            if future := futures.pop(end[0], None):
                # A call that has failed can be retried, and then needs its arguments.
                if future._file and not values.has_failed(end):
                    files.append(future._file)
                self.collect(future, end)
        if files:
            self.client.delete_files(files)

    def collect(self, future: Future, end: values.Fetched) -> None:
        if future.cancelled() or (self.cancels and values.is_cancelled(end)):
            future.cancel()
            return
        try:
            returned = values.unpickled(end)
        except BaseException as error:
            # The frames here would keep the future alive.
            future._end(None, error.with_traceback(None))
        else:
            future._end(returned if future._is_chunk else returned[0], None)
