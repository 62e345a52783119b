"""The cluster as an executor of Parsl: `parsl.Config(executors=[MosoExecutor(queue="CERN")])`."""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, cast

from parsl.executors.base import ParslExecutor
from parsl.executors.errors import InvalidResourceSpecification

from .client import Client
from .executor import Executor
from .options import Options, encode

if TYPE_CHECKING:
    from parsl.data_provider.staging import Staging
    from parsl.monitoring.radios.base import RadioConfig
    from typing_extensions import Unpack

# Each set of needs has a `moso.Executor` with two threads. Only so many are kept when their calls have ended.
POOLS = 16


class MosoExecutor(ParslExecutor):
    """Runs each app as a job. Shutting it down kills those that have not ended.

    An app's `parsl_resource_specification` takes `cores`, `memory`, `disk`, `gpus`, `wall_time` and the other
    `moso.options.Options`, and overrides those that are given here.

    Args:
        label, storage_access, working_dir, remote_monitoring_radio: As for Parsl's own executors.
        client, here, env, cwd, python, options: As for `moso.Executor`. Only an app can give its jobs moso's `label`.
    """

    def __init__(  # type: ignore[misc]  # `label` is also one of the options.
        self,
        label: str = "moso",
        *,
        storage_access: list[Staging] | None = None,
        working_dir: str | None = None,
        remote_monitoring_radio: RadioConfig | None = None,
        client: Client | None = None,
        here: bool | None = None,
        env: Mapping[str, str] | None = None,
        cwd: str | os.PathLike[str] | None = None,
        python: str | os.PathLike[str] | None = None,
        **options: Unpack[Options],
    ) -> None:
        super().__init__()
        encode(cast(Options, options))
        self.label, self.storage_access, self.working_dir = label, storage_access, working_dir
        self.remote_monitoring_radio = remote_monitoring_radio
        self._client, self._options = client, options
        self._executor = functools.partial(Executor, here=here, env=env, cwd=cwd, python=python)
        self._lock, self._is_closed = threading.Lock(), False
        # By their needs, the last used one last.
        self._pools: dict[str, Executor] = {}
        self._open: set[Future[Any]] = set()

    def __repr__(self) -> str:
        # Parsl logs this, and `env` may be secret.
        return f"MosoExecutor({', '.join(f'{name}={value!r}' for name, value in {'label': self.label, **self._options}.items())})"

    def start(self) -> None:
        """Connects, so that `parsl.load` fails if there is no cluster."""
        self._client, self._is_closed = self._client or Client(), False

    def submit(self, func: Callable[..., Any], resource_specification: dict[str, Any], *args: Any, **kwargs: Any) -> Future[Any]:
        specification = resource_specification or {}
        if unknown := specification.keys() - Options.__annotations__.keys():
            raise InvalidResourceSpecification(unknown, f"moso supports {', '.join(Options.__annotations__)}")
        with self._lock:
            if self._is_closed:
                raise RuntimeError("cannot run apps after shutdown: load the Parsl configuration again")
            future = self._pool(cast(Options, {**self._options, **specification})).submit(func, *args, **kwargs)
            self._open.add(future)
        future.add_done_callback(self._open.discard)
        return future

    def _pool(self, options: Options) -> Executor:
        needs = encode(options)
        pool = self._pools.pop(needs, None) or self._executor(client=self._client, **options)
        self._pools[needs] = pool
        if len(self._pools) > POOLS:
            self._pools.pop(next(iter(self._pools))).shutdown(wait=False)
        return pool

    def shutdown(self) -> None:
        with self._lock:
            self._is_closed = True
            pools, self._pools = self._pools, {}
        for future in self._open.copy():
            future.cancel()
        for pool in pools.values():
            pool.shutdown()
        super().shutdown()
