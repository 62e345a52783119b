"""The package's exceptions. An exception raised by a function on a worker is re-raised with its original type."""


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


class Incomplete(Error):
    """A named map has no more results, because its process ended before it had submitted all calls."""


class RemoteError(Error):
    """Replaces a remote exception that cannot be unpickled. The message starts with the original type's name."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a worker, holding the remote traceback."""
