"""Calls on a worker that isolates its jobs."""

import os

from conftest import Queue


def test_an_isolated_call_sees_neither_the_token_nor_the_variables_of_its_worker(queue: Queue) -> None:
    queue.start_worker("--slots=1", "--isolate", SITE_PASSWORD="private")
    pool = queue.pool()
    assert pool.submit(os.getenv, "MOSO_QUEUE").result() == queue.name
    assert pool.submit(os.getenv, "SITE_PASSWORD").result() is None
    assert not pool.submit(os.path.exists, str(queue.cluster.worker)).result()
