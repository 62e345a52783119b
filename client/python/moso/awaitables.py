"""Gives each call to the cluster a blocking and an awaitable form, from one function that builds its request."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    from ._native import Request

    P = ParamSpec("P")

T = TypeVar("T")


def blocking(build: Callable[P, Request[T]]) -> Callable[P, T]:
    """Decorates a function that returns a request, so that it waits for the result."""

    @functools.wraps(build)
    def call(*arguments: P.args, **keywords: P.kwargs) -> T:
        return build(*arguments, **keywords).wait()

    # `help` shows the signature of the wrapped function.
    build.__annotations__["return"] = build.__annotations__["return"].removeprefix("Request[").removesuffix("]")
    return call


def awaitable(blocking_form: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Returns the awaitable form of a function that is decorated with `blocking`."""
    build: Callable[P, Request[T]] = vars(blocking_form)["__wrapped__"]

    @functools.wraps(build)
    async def call(*arguments: P.args, **keywords: P.kwargs) -> T:
        return await _complete()(build(*arguments, **keywords))

    call.__name__ += "_async"
    call.__qualname__ += "_async"
    call.__doc__ = f"The awaitable form of `{build.__name__}`."
    return call


@functools.cache
def _complete() -> Callable[[Request[T]], Coroutine[Any, Any, T]]:
    """Importing asyncio is slow, and programs that block do not need it."""
    from .queues.loops import complete

    return complete
