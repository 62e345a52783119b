"""A worker with a handler for each kind of job. Blocking handlers run in threads, and async ones in an event loop."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from .. import _native, signals
from ..threads import ThreadedWorker, Threads
from .attempts import Attempt, Layers
from .context import Context

if TYPE_CHECKING:
    from .queue import Queue

Handler = Callable[[Any, Context], Any]
H = TypeVar("H", bound=Handler)
Middleware = Callable[[Any, Context, Handler], Any]
M = TypeVar("M", bound=Middleware)


class QueueWorker(ThreadedWorker[_native.TypedJob]):
    """Runs the jobs of the kinds for which it has a handler. `Queue.worker` creates it."""

    def __init__(self, queue: Queue, slots: int, settings: str) -> None:
        super().__init__(slots)
        self._queue, self._settings = queue, settings
        self._handlers: dict[str, Handler] = {}
        self._middleware: list[Middleware] = []
        self._layers: dict[str, Layers] = {}

    def handle(self, kind: str) -> Callable[[H], H]:
        """Returns a decorator that registers a function of the payload and a `Context`. The function stays callable.

        A regular function runs in a thread, and an `async def` function in a task of the worker's event loop.
        """
        if not isinstance(kind, str):
            raise TypeError('the decorator needs the name of a kind, as in @worker.handle("resize")')

        def register(handler: H) -> H:
            if self._running:
                raise RuntimeError("handlers must be added before the worker runs")
            if kind in self._handlers:
                raise ValueError(f"the worker already has a handler for the kind {kind!r}")
            self._layers[kind] = Layers(kind, [*self._middleware, handler])
            self._handlers[kind] = handler
            return handler

        return register

    def middleware(self, function: M) -> M:
        """A decorator for a function that runs around every handler. The one that is added first is the outermost.

        It gets the payload, the `Context` and `call_next`, and usually returns `call_next(payload, context)`. An
        `async def` function awaits that call instead. Only such a function can run around another that is async.
        """
        if self._running:
            raise RuntimeError("middleware must be added before the worker runs")
        self._layers = {kind: Layers(kind, [*self._middleware, function, handler]) for kind, handler in self._handlers.items()}
        self._middleware.append(function)
        return function

    async def run_async(self) -> dict[str, int]:
        """Like `run`, in the running event loop. It leaves the signals to your program, which can call `stop`.

        Cancelling it gives the running jobs back, and waits until their handlers have ended.
        """
        from .loops import complete

        await complete(self._queue.client._native.connect())
        with self._session() as (running, threads):
            return await self._serve_async(running, threads, waits_if_cancelled=True)

    def _connect(self) -> _native.Worker[_native.TypedJob]:
        if not self._handlers:
            raise ValueError("the worker has no handler: add one with @worker.handle(kind)")
        return _native.Worker.typed(self._queue.client._native, self._queue.name, list(self._handlers), self._settings)

    def _attempt(self, leased: _native.TypedJob, threads: Threads) -> Attempt:
        context = Context(leased.context(), self._queue)
        return Attempt(leased, context, self._layers[context.kind], threads)

    def _start(self, leased: _native.TypedJob, threads: Threads) -> None:
        threads.submit(self._attempt(leased, threads).run)

    def run(self) -> dict[str, int]:
        """Runs jobs until `stop`, Ctrl-C or SIGTERM. A second Ctrl-C gives the running ones back.

        If a handler or middleware is async, this starts an event loop. In a loop that already runs, await `run_async`.

        Returns the numbers of jobs that have finished and failed. Raises `moso.Error` if a job does not stop within
        `stop_timeout` after it was told to. The program should then exit, because nothing else stops its handler.
        """
        if not any(layers.in_loop for layers in self._layers.values()):
            return super().run()
        import asyncio

        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            raise RuntimeError("this thread already runs an event loop: use `await worker.run_async()`")
        with self._session() as (running, threads), signals.handling(self._on_signal):
            # Only the third Ctrl-C cancels this.
            return asyncio.run(self._serve_async(running, threads, waits_if_cancelled=False))

    async def _serve_async(
        self, running: _native.Worker[_native.TypedJob], threads: Threads, waits_if_cancelled: bool
    ) -> dict[str, int]:
        import asyncio

        loop = asyncio.get_running_loop()
        ended: asyncio.Future[dict[str, int]] = loop.create_future()
        tasks: dict[tuple[int, int], asyncio.Task[None]] = {}
        already_cancelled: set[asyncio.Task[None]] = set()
        cancellation = None

        def end(key: tuple[int, int], attempt: Attempt, _: object) -> None:
            del tasks[key]
            attempt.report()

        def dispatch() -> None:
            try:
                started, stopped, report = running.take()
                for leased in started:
                    attempt = self._attempt(leased, threads)
                    if not self._layers[attempt.context.kind].in_loop:
                        threads.submit(attempt.run)
                        continue
                    key = attempt.context.job_id, attempt.context.attempt
                    tasks[key] = loop.create_task(attempt.run_async(lambda: self._stops), name=f"moso job {key[0]}")
                    tasks[key].add_done_callback(functools.partial(end, key, attempt))
                for task in map(tasks.get, stopped):
                    if task and task not in already_cancelled:
                        task.cancel()
                if report:
                    ended.set_result(report)
            except BaseException as error:  # noqa: BLE001 - the worker raises it.
                loop.remove_reader(running.fileno())
                ended.set_exception(error)

        try:
            # A callback starts a job one turn of the loop sooner than a task that it would have to wake.
            loop.add_reader(running.fileno(), dispatch)
            while not ended.done():
                try:
                    await asyncio.wait([ended])
                except asyncio.CancelledError as error:
                    if not waits_if_cancelled:
                        raise
                    # Leaving now would abandon the leases, and cost each job an attempt. `stop_timeout` bounds the wait.
                    if cancellation:
                        continue
                    cancellation = error
                    # `asyncio.run` cancels the handlers too. Doing so again would interrupt their cleanup.
                    already_cancelled.update(task for task in tasks.values() if getattr(task, "cancelling", int)())
                    self.stop(at_once=True)
        finally:
            loop.remove_reader(running.fileno())
            for task in tasks.values():
                task.cancel()
            if tasks:
                asyncio.gather(*tasks.values(), return_exceptions=True).add_done_callback(lambda _: running.confirm_can_exit())
            else:
                running.confirm_can_exit()
        report = ended.result()
        if cancellation:
            raise cancellation
        return report
