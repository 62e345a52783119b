"""Runs the middleware and the handler for one attempt, and turns their result into the job's outcome."""

from __future__ import annotations

import builtins
import contextlib
import functools
import inspect
import json
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any

from .. import _native
from ..errors import PermanentError, RetryAfter
from ..threads import Threads, is_async, summary
from ..waiting import log
from . import tracing
from .context import Context
from .options import duration, to_json

# A payload arrives as one valid JSON value without space around it, so the further checks of `json.loads` would be wasted.
_decode = json.JSONDecoder().raw_decode


class Layers:
    """The middleware and the handler of one kind, from the outside in. The async ones come first, and run in the loop."""

    def __init__(self, kind: str, functions: Sequence[Callable[..., Any]]) -> None:
        self.functions = functions
        self.in_loop = sum(map(is_async, functions))
        for function in functions[: self.in_loop]:
            if not is_async(function):
                raise TypeError(
                    f"the middleware {getattr(function, '__name__', function)} cannot wait for the async functions that "
                    f"run inside it for the kind {kind!r}: define it with `async def`, and await `call_next`"
                )


class Attempt:
    def __init__(self, leased: _native.TypedJob, context: Context, layers: Layers, threads: Threads) -> None:
        self._leased, self.context, self._layers, self._threads = leased, context, layers, threads
        # Without a result, the job returns to its queue.
        self._answer: Callable[[], None] = functools.partial(leased.retry_after, "0s")
        self._in_threads: list[Future[Any]] = []

    def run(self) -> None:
        try:
            if not self.context.must_stop:
                with tracing.enter(self.context):
                    self._finish(self._call(0, _decode(self._leased.payload())[0], self.context))
        except BaseException as error:
            self._fail(error)
        self.report()

    async def run_async(self, is_aborting: Callable[[], object]) -> None:
        """The caller must `report`, because a task that is cancelled before its first step runs none of this."""
        import asyncio

        try:
            with tracing.enter(self.context):
                self._finish(await self._call(0, _decode(self._leased.payload())[0], self.context))
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except asyncio.CancelledError as error:
            # At its end, `asyncio.run` cancels all tasks in any order. The worker may have yet to notice that.
            await asyncio.sleep(0)
            if not (is_aborting() or self.context.must_stop):
                self._fail(error)
        except BaseException as error:
            self._fail(error)

    def report(self, _: object = None) -> None:
        """Sends the outcome once no thread works on the job, so that another attempt cannot overlap with this one."""
        if self._in_threads:
            self._in_threads.pop().add_done_callback(self.report)
        else:
            self._answer()

    def _call(self, depth: int, payload: Any, context: Context) -> Any:
        functions = self._layers.functions
        if depth + 1 == len(functions):
            return functions[depth](payload, context)
        call_next = self._call_in_thread if depth + 1 == self._layers.in_loop else self._call
        return functions[depth](payload, context, functools.partial(call_next, depth + 1))

    async def _call_in_thread(self, depth: int, payload: Any, context: Context) -> Any:
        import asyncio

        # An exception is passed as a value, because asyncio's futures refuse or replace some types.
        future: Future[tuple[Any, BaseException | None]] = Future()

        def call() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result((self._call(depth, payload, context), None))
                except BaseException as error:
                    future.set_result((None, error))

        self._threads.submit(call)
        self._in_threads.append(future)
        output, error = await asyncio.wrap_future(future)
        if error is not None:
            raise error
        return output

    def _finish(self, output: object) -> None:
        if inspect.iscoroutine(output):
            output.close()
            raise PermanentError(
                f"the output of `{self.context.kind}` is a coroutine: await it, in a function that is defined with `async def`"
            )
        try:
            self._answer = functools.partial(self._leased.finish, b"null" if output is None else to_json(output).encode())
        except (TypeError, ValueError) as error:
            raise PermanentError(f"cannot encode the output of `{self.context.kind}` as JSON: {error}") from error

    def _fail(self, raised: BaseException) -> None:
        error = _decisive(raised)
        if isinstance(error, RetryAfter):
            # A delay that is not a duration fails the attempt.
            with contextlib.suppress(TypeError, ValueError, OverflowError):
                self._answer = functools.partial(self._leased.retry_after, duration(error.delay))
                return
        log.warning("moso: the handler of job %d raised an exception", self.context.job_id, exc_info=raised)
        self._answer = functools.partial(self._leased.fail, summary(error), isinstance(error, PermanentError))


def _decisive(error: BaseException) -> BaseException:
    """Returns the member of an exception group that decides the outcome. A job fails permanently only if all members say so."""
    if sys.version_info >= (3, 11) and isinstance(error, builtins.BaseExceptionGroup):
        return min(map(_decisive, error.exceptions), key=lambda member: isinstance(member, PermanentError))
    return error
