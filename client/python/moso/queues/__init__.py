"""Jobs with a kind and a JSON payload, which Python and Rust programs can enqueue and run for each other."""

from .._native import TraceContext
from ..queries import JobQuery
from .context import Context
from .handles import JobHandle
from .queue import Queue
from .testing import Enqueued, TestJob, TestQueue
from .workers import QueueWorker

__all__ = ["Context", "Enqueued", "JobHandle", "JobQuery", "Queue", "QueueWorker", "TestJob", "TestQueue", "TraceContext"]
