"""Runs `true` with a task runner and prints the seconds that it took.

usage: commands.py hyperqueue|distributed|parsl JOBS SLOTS
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable


def timed(run: Callable[[int], object], jobs: int) -> float:
    run(10)  # Waits until the workers are there.
    start = time.perf_counter()
    run(jobs)
    return time.perf_counter() - start


def with_hyperqueue(jobs: int, slots: int) -> float:
    from hyperqueue import Job
    from hyperqueue.cluster import LocalCluster, WorkerConfig

    with LocalCluster(os.getcwd(), WorkerConfig(cores=slots)) as cluster:
        client = cluster.client()

        def run(count: int) -> None:
            job = Job()
            for _ in range(count):
                job.program(["true"], stdout=None, stderr=None)
            client.wait_for_jobs([client.submit(job)])

        return timed(run, jobs)


def with_dask(jobs: int, slots: int) -> float:
    from distributed import Client

    with Client(
        host="127.0.0.1", n_workers=1, threads_per_worker=slots, dashboard_address=None
    ) as client:

        def run(count: int) -> None:
            commands = ["true"] * count
            client.gather(client.map(subprocess.check_call, commands, pure=False))

        return timed(run, jobs)


def with_parsl(jobs: int, slots: int) -> float:
    import parsl

    executor = parsl.ThreadPoolExecutor(max_threads=slots)
    with parsl.load(parsl.Config(executors=[executor], initialize_logging=False)):
        call = parsl.python_app(subprocess.check_call)

        def run(count: int) -> None:
            for future in [call("true") for _ in range(count)]:
                future.result()

        return timed(run, jobs)


RUNNERS = {"hyperqueue": with_hyperqueue, "distributed": with_dask, "parsl": with_parsl}

if __name__ == "__main__":
    print(RUNNERS[sys.argv[1]](int(sys.argv[2]), int(sys.argv[3])))
