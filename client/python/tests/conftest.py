"""A cluster of three nodes with authentication, whose nodes and workers the tests can kill."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import cloudpickle
import moso
import pytest

T = TypeVar("T")
PROGRAM = Path(sys.executable).with_name("moso")
DEADLINE_S = 240


def until(condition: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + DEADLINE_S
    while not (found := condition()):
        assert time.monotonic() < deadline, "it did not happen"
        time.sleep(0.02)
    return found


class Cluster:
    def __init__(self, folder: Path) -> None:
        self.folder, self.numbers = folder, itertools.count()
        for name in [name for name in os.environ if name.startswith("MOSO_")]:
            del os.environ[name]
        os.environ.update({f"XDG_{kind}": str(folder) for kind in ("RUNTIME_DIR", "CONFIG_HOME", "STATE_HOME")})
        # `moso up` would end with the first node that is killed, so it only makes the nodes' files.
        with subprocess.Popen([PROGRAM, "--json", "up", "--data", folder], stdout=subprocess.PIPE, text=True) as up:
            assert up.stdout
            started = json.loads("".join(itertools.takewhile(lambda line: line != "}\n", up.stdout)) + "}")
            up.terminate()
        self.nodes = {number: self.start_node(number) for number in (1, 2, 3)}
        os.environ.update(MOSO_CONNECT=",".join(started["addresses"]), MOSO_CA=str(folder / "ca/ca.pem"))
        os.environ["MOSO_TOKEN_FILE"] = str(self.token("ann"))
        self.operator, self.worker = self.token("olga", "operator"), self.token("pilot", "worker:*")

    def start_node(self, number: int) -> subprocess.Popen[bytes]:
        with open(self.folder / f"node-{number}.log", "a") as log:
            return subprocess.Popen([PROGRAM, "node", "--config", self.folder / f"node-{number}.toml"], stderr=log)

    def token(self, user: str, role: str = "submitter") -> Path:
        file = self.folder / f"{user}.token"
        if not file.exists():
            self.run(
                "token", "create", "--ca-dir", self.folder / "ca", "--user", user, "--group=top", "--role", role, "--file", file
            )
        return file

    def run(self, *arguments: object) -> Any:
        done = subprocess.run([PROGRAM, "--json", *map(str, arguments)], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)


class Queue:
    """A queue of one test, and its workers."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.name = cluster, f"Q{next(cluster.numbers)}"
        self.workers: list[subprocess.Popen[bytes]] = []
        self.pools: list[moso.Executor] = []
        short_leases = ["lease_ttl_ms=15000", "heartbeat_ms=1000"]
        cluster.run("--token-file", cluster.operator, "queue", "create", self.name, *short_leases)

    def start_worker(self, *options: str, **variables: str) -> subprocess.Popen[bytes]:
        command = [
            str(PROGRAM),
            "--token-file",
            str(self.cluster.worker),
            "worker",
            "--queue",
            self.name,
            *([] if "--isolate" in options else ["--no-isolate"]),
            *(options or ["--slots=2"]),
        ]
        self.workers.append(subprocess.Popen(command, env={**os.environ, **variables}, cwd=self.cluster.folder))
        return self.workers[-1]

    def pool(self, **options: Any) -> moso.Executor:
        self.pools.append(moso.Executor(queue=self.name, **options))
        return self.pools[-1]

    def tasks(self) -> list[dict[str, Any]]:
        return list(self.cluster.run("tasks", "--queue", self.name, "--limit", 1000))


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    for node in cluster.nodes.values():
        node.kill()
        node.wait()


@pytest.fixture
def queue(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Queue]:
    # As those of a script do, the tests' functions travel by value.
    cloudpickle.register_pickle_by_value(request.module)
    queue = Queue(cluster)
    yield queue
    for pool in queue.pools:
        pool.__exit__(KeyboardInterrupt, KeyboardInterrupt(), None)
    for worker in queue.workers:
        worker.kill()
        worker.wait()


@pytest.fixture
def pool(queue: Queue) -> moso.Executor:
    queue.start_worker()
    return queue.pool()


@contextlib.contextmanager
def script(source: str, *arguments: object, **options: Any) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-c", source, *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def printed(source: str, *arguments: object, **options: Any) -> str:
    with script(source, *arguments, **options) as process:
        output = process.communicate()[0]
    assert process.returncode == 0, output
    return output
