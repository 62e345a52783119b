"""However an executor ends, no call is lost, none runs against its user's will, and nothing hangs."""

from __future__ import annotations

import concurrent.futures as cf
import itertools
import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import moso
import pytest
from conftest import Queue, printed, script, until

limits = pytest.mark.parametrize("most", [None, 2])


@limits
def test_a_shutdown_submits_the_rest_of_a_map_that_nobody_has_read(queue: Queue, tmp_path: Path, most: int | None) -> None:
    queue.start_worker()
    with queue.pool(max_workers=most) as pool:
        results = pool.map(os.mkdir, (tmp_path / str(number) for number in range(30)), buffersize=4)
    assert len(list(tmp_path.iterdir())) == len(list(results)) == 30


@limits
def test_a_shutdown_waits_for_a_map_that_was_read_in_part(queue: Queue, tmp_path: Path, most: int | None) -> None:
    def slow(number: int) -> int:
        time.sleep(0.1)
        (tmp_path / str(number)).touch()
        return number

    queue.start_worker()
    with queue.pool(max_workers=most) as pool:
        results = pool.map(slow, range(10))
        endless = pool.map(abs, itertools.count(), buffersize=4)
        assert next(results) == next(endless) == 0
    assert len(list(tmp_path.iterdir())) == 10
    assert list(itertools.islice(endless, 20)) == list(range(1, 21))


@limits
def test_a_map_outlives_its_executor(queue: Queue, most: int | None) -> None:
    queue.start_worker()
    assert list(moso.Executor(most, queue=queue.name).map(abs, range(10), buffersize=2)) == list(range(10))


@limits
def test_a_shutdown_raises_the_error_of_an_input_that_nobody_would_see(queue: Queue, most: int | None) -> None:
    def numbers() -> Iterator[int]:
        yield from range(5)
        raise OSError("the list is gone")

    queue.start_worker()
    with pytest.raises(OSError, match="the list is gone"), queue.pool(max_workers=most) as pool:
        pool.map(abs, numbers(), buffersize=2)


@limits
def test_an_exception_in_the_block_reads_no_more_input(queue: Queue, most: int | None) -> None:
    queue.start_worker()
    numbers = itertools.count()
    with pytest.raises(KeyError), queue.pool(max_workers=most) as pool:
        pool.map(abs, numbers, buffersize=4)
        raise KeyError
    assert next(numbers) == 4


@limits
def test_cancelling_a_map_spares_what_has_begun(queue: Queue, tmp_path: Path, most: int | None) -> None:
    def slow(number: int) -> int:
        (tmp_path / str(number)).touch()
        while not (tmp_path / "go").exists():
            time.sleep(0.02)
        return number

    queue.start_worker("--slots=2")
    pool = queue.pool(max_workers=most)
    results = pool.map(slow, range(9))
    until(lambda: len(list(tmp_path.iterdir())) == 2)
    pool.shutdown(wait=False, cancel_futures=True)
    (tmp_path / "go").touch()
    assert [next(results), next(results)] == [0, 1]
    with pytest.raises(cf.CancelledError):
        next(results)


def test_a_callback_may_shut_its_executor_down(queue: Queue) -> None:
    pool = queue.pool(max_workers=1)
    calls = [pool.submit(abs, -number) for number in range(5)]
    calls[0].add_done_callback(lambda _: pool.shutdown())
    queue.start_worker()
    assert [call.result() for call in calls] == list(range(5))


CHILD = """
import moso, multiprocessing, os, sys
child = multiprocessing.get_context("fork").Process(target=lambda: moso.Executor(queue=sys.argv[1]).submit(os.mkdir, "made"))
child.start()
child.join()
print(os.listdir())
"""


def test_a_child_of_multiprocessing_ends_only_after_its_calls(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker()
    assert printed(CHILD, queue.name, cwd=tmp_path) == "['made']\n"


@pytest.mark.parametrize(
    "waits",
    [
        "with pool: pool.submit(time.sleep, 600).result()",
        "with pool: list(pool.map(time.sleep, [600] * 9))",
        "with pool: pool.submit(time.sleep, 600)",
        "with pool: results = pool.map(time.sleep, [0, 600, 600]); next(results)",
        "pool.submit(time.sleep, 600).result()",
    ],
)
def test_ctrl_c_ends_the_wait_and_kills_the_calls(queue: Queue, waits: str) -> None:
    queue.start_worker()
    source = "import moso, signal, sys, time\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
    with script(f"{source}pool = moso.Executor(queue=sys.argv[1])\n{waits}", queue.name) as process:
        task = moso.task(until(queue.tasks)[0]["task_id"])
        until(lambda: any(job["state"] == "running" for job in task.jobs()))
        process.send_signal(signal.SIGINT)
        assert process.wait() == -signal.SIGINT
    assert not task.wait()
