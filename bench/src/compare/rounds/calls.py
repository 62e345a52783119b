"""Calls a function that does nothing, and prints the rates of `map`, of `map` in chunks and of `submit`, and a lone call's ms.

usage: calls.py moso|concurrent.futures|distributed|parsl CALLS NODES
"""

import concurrent.futures
import contextlib
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

CHUNK = 100
LONE_CALLS = 200

# Submits one call, and gets the values of `same` for so many numbers in chunks of a size.
Runner = tuple[Callable[..., Any], Callable[[int, int], list[int]]]


def same(number: int) -> int:
    return number


def all_same(numbers: range) -> list[int]:
    return [same(number) for number in numbers]


def chunks(calls: int, size: int) -> list[range]:
    return [range(first, min(calls, first + size)) for first in range(0, calls, size)]


def of_executor(pool: concurrent.futures.Executor) -> Runner:
    return pool.submit, lambda calls, size: list(pool.map(same, range(calls), chunksize=size))


@contextlib.contextmanager
def with_moso() -> Iterator[Runner]:
    import moso

    with moso.Executor(client=moso.Client(sys.argv[3])) as pool:
        yield of_executor(pool)


@contextlib.contextmanager
def with_processes() -> Iterator[Runner]:
    with concurrent.futures.ProcessPoolExecutor(2) as pool:
        yield of_executor(pool)


@contextlib.contextmanager
def with_dask() -> Iterator[Runner]:
    from distributed import Client

    with Client(host="127.0.0.1", n_workers=2, threads_per_worker=1, dashboard_address=None) as client:

        def mapped(calls: int, size: int) -> list[int]:
            if size == 1:
                return list(client.gather(client.map(same, range(calls), pure=False)))
            return [value for chunk in client.gather(client.map(all_same, chunks(calls, size), pure=False)) for value in chunk]

        yield lambda *call: client.submit(*call, pure=False), mapped


@contextlib.contextmanager
def with_parsl() -> Iterator[Runner]:
    import parsl

    executor = parsl.HighThroughputExecutor(address="127.0.0.1", max_workers_per_node=2, cores_per_worker=0.1)
    with parsl.load(parsl.Config(executors=[executor], initialize_logging=False)):
        one, several = parsl.python_app(same), parsl.python_app(lambda numbers: list(numbers))

        def mapped(calls: int, size: int) -> list[int]:
            if size == 1:
                return [future.result() for future in [one(number) for number in range(calls)]]
            return [value for future in [several(chunk) for chunk in chunks(calls, size)] for value in future.result()]

        yield lambda _, number: one(number), mapped


def rate(calls: int, run: Callable[[], list[int]]) -> float:
    start = time.perf_counter()
    values = run()
    seconds = time.perf_counter() - start
    assert values == list(range(calls))
    return calls / seconds


def main() -> None:
    runners = {"moso": with_moso, "concurrent.futures": with_processes, "distributed": with_dask, "parsl": with_parsl}
    calls = int(sys.argv[2])
    with runners[sys.argv[1]]() as (submit, mapped):
        mapped(100, 1)  # Waits until the workers are there.
        rates = [
            rate(calls, lambda: mapped(calls, 1)),
            rate(calls * 30, lambda: mapped(calls * 30, CHUNK)),
            rate(calls, lambda: [future.result() for future in [submit(same, number) for number in range(calls)]]),
        ]
        lone = statistics.median(rate(1, lambda: [submit(same, 0).result()]) for _ in range(LONE_CALLS))
    print([*rates, 1000 / lone])


if __name__ == "__main__":
    main()
