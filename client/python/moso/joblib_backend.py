"""The back end of `joblib.parallel_config(backend="moso", queue=…, memory=…)`, which `import moso` registers."""

from __future__ import annotations

import functools
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, cast

from joblib.parallel import (  # type: ignore[import-untyped, import-not-found, unused-ignore]
    AutoBatchingMixin,
    ParallelBackendBase,
    register_parallel_backend,
)

from . import pickles
from .executor import Executor
from .options import Options, encode
from .waiting import log

# What `n_jobs=-1` stands for. The workers of the moment are no measure, because more may start while jobs wait. joblib keeps
# twice as many batches in the cluster, each with its arguments, and libraries cut their data into this many parts.
ALL_JOBS = 100
# joblib gives these to every back end. They are about the processes of this machine, or it has obeyed them itself.
FOR_LOCAL_POOLS = ("context", "max_nbytes", "mmap_mode", "prefer", "require", "temp_folder", "verbose")


@functools.lru_cache(maxsize=100)
def runner(name: str) -> Callable[[Any], Any]:
    """Gives the task the name of the user's function. Being local, it travels by value, so workers need no package moso."""

    def run(batch: Any) -> Any:
        return batch()

    run.__name__ = name
    return run


def checked(options: dict[str, Any]) -> dict[str, Any]:
    of_executor = ("client", "here", "env", "cwd", "python")
    encode(cast(Options, {name: value for name, value in options.items() if name not in of_executor}))
    return options


class Callbacks:
    """Runs joblib's in a thread: they wait for a lock that it holds in `submit`, which may wait for the executor's threads.

    A `ThreadPoolExecutor` would refuse them after the end of the main thread.
    """

    def __init__(self) -> None:
        self.lock = threading.Lock()
        # The first one is running.
        self.due: deque[Callable[[], object]] = deque()

    def add(self, callback: Callable[[], object]) -> None:
        with self.lock:
            self.due.append(callback)
            if len(self.due) == 1:
                threading.Thread(target=self.run, name="moso-joblib", daemon=True).start()

    def run(self) -> None:
        while True:
            try:
                self.due[0]()
            except Exception:
                log.exception("moso: a joblib callback failed")
            with self.lock:
                self.due.popleft()
                if not self.due:
                    return


class MosoBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc, unused-ignore]
    """Runs each batch of calls as a job. It takes the keywords of `moso.Executor`, with `n_jobs` for `max_workers`."""

    default_n_jobs = -1
    supports_inner_max_num_threads = True
    supports_retrieve_callback = True

    def __init__(self, nesting_level: int | None = None, inner_max_num_threads: int | None = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        self._options = self._settings = checked(options)
        self._lock = threading.RLock()
        self._pool: Executor | None = None
        # With the `Parallel` of each, because all within one `parallel_config` share the back end.
        self._open: dict[Future[Any], object] = {}
        self._callbacks = Callbacks()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning: specify a number of jobs, or -1")
        n_jobs = self.default_n_jobs if n_jobs is None else n_jobs
        # With 1, joblib would run the calls here.
        return n_jobs if n_jobs > 0 else max(2, ALL_JOBS + 1 + n_jobs)

    def configure(self, n_jobs: int | None = -1, parallel: object = None, **given: Any) -> int:
        jobs = self.effective_n_jobs(n_jobs)
        settings = {**self._options, **checked({name: value for name, value in given.items() if name not in FOR_LOCAL_POOLS})}
        if self.inner_max_num_threads is not None:
            threads = dict.fromkeys(self.MAX_NUM_THREADS_VARS, str(self.inner_max_num_threads))
            settings["env"] = {**(settings.get("env") or {}), **threads}
        self._release()
        self.parallel, self._settings = parallel, {**settings, "max_workers": jobs if jobs == n_jobs else None}
        return jobs

    def submit(self, func: Any, callback: Callable[[Future[Any]], object] | None = None) -> Future[Any]:
        future: Future[Any]
        try:
            with self._lock:
                self._pool = self._pool or Executor(**self._settings)
                future = self._pool.submit(runner(pickles.name_of(func.items[0][0])), func)
        except Exception as error:
            # Raised in a callback, it would be lost, and joblib would wait for ever.
            future = Future()
            future.set_exception(error)
        self._open[future] = getattr(callback, "parallel", None)
        future.add_done_callback(self._open.pop)
        if callback:
            future.add_done_callback(lambda ended: self._callbacks.add(functools.partial(callback, ended)))
        return future

    # Its name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        # The last first, so that none takes the place of one that was cancelled.
        for future, parallel in reversed(self._open.copy().items()):
            if getattr(parallel, "_aborting", True):
                future.cancel()

    def terminate(self) -> None:
        self._release()
        self.reset_batch_stats()

    def _release(self) -> None:
        """The calls of another `Parallel` go on, and its next one makes a new executor."""
        with self._lock:
            pool, self._pool = self._pool, None
        if pool:
            pool.shutdown(wait=False)


register_parallel_backend("moso", MosoBackend)
