"""Runs `true` with HyperQueue, and prints its version and the seconds that it took.

usage: time_hyperqueue.py JOBS SLOTS
"""

import os
import sys
import time
from importlib.metadata import version

from hyperqueue import Job
from hyperqueue.cluster import LocalCluster, WorkerConfig


def main(jobs: int, slots: int) -> None:
    with LocalCluster(os.getcwd(), WorkerConfig(cores=slots)) as cluster:
        client = cluster.client()

        def run(count: int) -> float:
            job, start = Job(), time.perf_counter()
            for _ in range(count):
                job.program(["true"], stdout=None, stderr=None)
            client.wait_for_jobs([client.submit(job)])
            return time.perf_counter() - start

        run(10)  # Waits until the worker is there.
        seconds = run(jobs)
    print(version("hyperqueue"), seconds)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
