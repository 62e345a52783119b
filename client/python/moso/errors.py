"""The package's exceptions. One that a function raises on a worker comes back as itself."""


class Error(Exception):
    """The cluster has refused something, or it cannot be done."""


class NotFound(Error):
    """There is no such task, job or queue, or the cluster has forgotten it."""


class Unavailable(Error):
    """The cluster cannot be reached, or is busy. The same call may succeed later."""


class JobFailed(Error):
    """A job has ended without a value or an exception: it was killed, ran out of time or memory, or its Python crashed."""


class Incomplete(Error):
    """A named map has no more results, because its process ended before it had submitted all calls."""


class RemoteError(Error):
    """Stands for an exception that cannot be rebuilt here. Its text begins with the name of that exception's type."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a worker, with its traceback there."""
