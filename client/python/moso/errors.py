"""The package's exceptions. An exception raised by a function on a worker is re-raised with its original type."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .options import Duration
    from .queues import JobHandle


class Error(Exception):
    """The cluster rejected a request, or the operation failed."""


class NotFound(Error):
    """There is no such task, job or queue, or it has expired."""


class Unavailable(Error):
    """The cluster cannot be reached, or is busy. The same call may succeed later."""


class JobFailed(Error):
    """A job has ended without a value or an exception: it was killed, ran out of time or memory, or its Python crashed.

    `JobHandle.output` raises it for every job that has failed or was cancelled.
    """


class EnqueueAllError(Error):
    """`Queue.enqueue_all` has stopped at a batch that failed. `__cause__` is the error of that batch.

    Attributes:
        enqueued: The handles of the first jobs, which were enqueued. They run unless you cancel them.
        uncertain: How many of the following jobs were sent without a definite answer. Either all of them exist, or none.
    """

    def __init__(self, message: str, enqueued: Sequence[JobHandle] = (), uncertain: int = 0) -> None:
        super().__init__(message)
        self.enqueued, self.uncertain = list(enqueued), uncertain


class Incomplete(Error):
    """A named map has no more results, because its process ended before it had submitted all calls."""


class RemoteError(Error):
    """Replaces a remote exception that cannot be unpickled. The message starts with the original type's name."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a worker, holding the remote traceback."""


class PermanentError(Exception):
    """Raise this in a handler to fail the job without further attempts."""


class RetryAfter(Exception):
    """Raise this in a handler to run the job again after a delay, without using one of its attempts."""

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self.delay = delay
