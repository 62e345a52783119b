from __future__ import annotations

import concurrent.futures as cf
import functools
import gc
import os
import subprocess
import threading
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import moso
import pytest
from conftest import PROGRAM, Queue, printed, script, until


def test_values_and_arguments_of_any_size_come_back_in_order(pool: moso.Executor) -> None:
    sizes = [0, 3_000, 33_000, 65_464, 65_524, 65_544, 70_000, 5_000_000]
    blocks = [os.urandom(size) for size in sizes]
    for chunksize in (1, 3):
        assert list(pool.map(bytes, blocks, chunksize=chunksize)) == blocks
    assert [pool.submit(dict, block=block).result() for block in blocks] == [{"block": block} for block in blocks]
    assert list(pool.map(pow, [2, 3], iter([3, 2, 1]))) == [8, 9] and list(pool.map(abs, [])) == []


def test_no_call_sees_what_another_has_done_to_its_function(pool: moso.Executor) -> None:
    def grow(items: list[int], item: int) -> list[int]:
        items.append(item)
        return items

    assert list(pool.map(functools.partial(grow, []), range(9))) == [[item] for item in range(9)]


def test_max_workers_limits_the_calls_that_run(queue: Queue, tmp_path: Path) -> None:
    def alone(_: int) -> None:
        (tmp_path / "lock").mkdir()
        time.sleep(0.02)
        (tmp_path / "lock").rmdir()

    queue.start_worker("--slots=4")
    with queue.pool(max_workers=1) as pool:
        calls = [pool.submit(alone, 0) for _ in range(5)]
        assert list(pool.map(alone, range(10), chunksize=2)) == [None] * 10
    assert [call.result(0) for call in calls] == [None] * 5


def test_a_map_whose_results_nobody_reads_runs_before_the_program_ends(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker()
    source = "import moso, os, sys; moso.Executor(queue=sys.argv[1]).map(os.mkdir, map(str, range(30)), buffersize=2)"
    printed(source, queue.name, cwd=tmp_path)
    assert len(list(tmp_path.iterdir())) == 30


def test_an_input_that_fails_raises_after_the_results_before_it(pool: moso.Executor) -> None:
    def numbers() -> Iterator[int]:
        yield from range(5)
        raise OSError("the list is gone")

    results = pool.map(abs, numbers(), buffersize=2)
    assert [next(results) for _ in range(5)] == list(range(5))
    with pytest.raises(OSError, match="the list is gone"):
        next(results)


def test_a_slow_input_is_read_before_map_returns(pool: moso.Executor) -> None:
    factor = [1]
    results = pool.map(abs, (time.sleep(0.05) or factor[0] for _ in range(10)))  # type: ignore[func-returns-value]
    factor[0] = 2
    assert sum(results) == 10


def test_a_timeout_or_an_exception_cancels_the_rest_of_a_map(queue: Queue, pool: moso.Executor) -> None:
    with pytest.raises(cf.TimeoutError):
        list(pool.map(time.sleep, [600] * 5, timeout=0.5))
    with pytest.raises(ValueError, match="non-negative"):
        list(pool.map(time.sleep, [-1, 600, 600, 600]))
    assert [moso.task(task["task_id"]).wait() for task in queue.tasks()] == [False, False]


def test_a_shutdown_can_cancel_what_has_not_begun(queue: Queue, tmp_path: Path) -> None:
    def slow() -> int:
        (tmp_path / "began").touch()
        while not (tmp_path / "go").exists():
            time.sleep(0.02)
        return 7

    queue.start_worker("--slots=1")
    pool = queue.pool()
    first = pool.submit(slow)
    until((tmp_path / "began").exists)
    rest = [pool.submit(slow) for _ in range(5)]
    pool.shutdown(wait=False, cancel_futures=True)
    until(lambda: all(call.cancelled() for call in rest))
    (tmp_path / "go").touch()
    assert first.result() == 7
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(slow)


def test_a_caller_may_hold_a_lock_that_its_callbacks_need(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moso.futures.UNSENT_BYTES", 0)
    pool, lock = queue.pool(max_workers=1), threading.Lock()

    def callback(_: object) -> None:
        with lock:
            pass

    with lock:
        calls = [pool.submit(abs, 0)]
        calls[0].add_done_callback(callback)
        queue.start_worker()
        calls += [pool.submit(abs, -number) for number in range(1, 6)]
    assert [call.result() for call in calls] == list(range(6))


def test_the_executor_keeps_no_result(pool: moso.Executor) -> None:
    call = pool.submit(set, [1])
    value = weakref.ref(call.result())
    del call
    until(lambda: gc.collect() >= 0 and value() is None)


def test_calls_are_held_to_their_time_and_memory(queue: Queue) -> None:
    def greedy() -> None:
        kept = b"x" * (300 << 20)
        time.sleep(600 + len(kept))

    queue.start_worker()
    late, large = queue.pool(wall_time=1, max_attempts=1), queue.pool(memory="100M", max_attempts=1)
    assert "exceeded its wall time" in str(late.submit(time.sleep, 600).exception())
    assert "exceeded its memory of 100 MiB" in str(large.submit(greedy).exception())
    assert large.submit(abs, -1).result() == 1


def test_a_call_has_its_folder_and_variables_but_no_credentials(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker()
    pool = queue.pool(cwd=tmp_path, env={"RUN": "7"})
    pool.submit(os.chdir, "/").result()
    folder, variables = pool.submit(lambda: (os.getcwd(), dict(os.environ))).result()
    assert (folder, variables["RUN"], "MOSO_TOKEN_FILE" in variables) == (str(tmp_path), "7", False)
    assert isinstance(queue.pool(cwd=tmp_path / "missing").submit(abs, 1).exception(), FileNotFoundError)
    assert isinstance(pool.submit(input).exception(), EOFError)


def test_the_files_of_a_call_without_its_folder_are_kept(
    queue: Queue, pool: moso.Executor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write() -> str:
        Path("result").write_text("42")
        Path(os.environ["TMPDIR"], "temporary").touch()
        return os.environ["MOSO_TASK_ID"]

    with monkeypatch.context() as patch:
        patch.setattr(os, "getcwd", lambda: str(tmp_path / "missing"))
        task = pool.submit(write).result()
        assert pool.submit(os.listdir).result() == []
    assert queue.cluster.run("data", "get", task, tmp_path)["files"] == 1
    assert [path.read_text() for path in tmp_path.rglob("result")] == ["42"]


def test_wrong_options_are_refused_by_name(queue: Queue) -> None:
    for options, words in [({"memory": "lots"}, "memory="), ({"wall_time": "2"}, "wall_time="), ({"cores": 0}, "cores")]:
        with pytest.raises(ValueError, match=words):
            queue.pool(**cast("dict[str, Any]", options))
    with pytest.raises(TypeError, match="'mem'"):
        queue.pool(mem="4G")
    with pytest.raises(moso.Error, match="NOWHERE"):
        moso.Executor(queue="NOWHERE").submit(abs, 1).result()


def test_only_the_owner_reads_a_value(queue: Queue) -> None:
    queue.start_worker()
    values = [b"secret", b"secret" * 20_000]
    assert list(queue.pool(group="top").map(bytes, values, name="secrets")) == values
    task = moso.task("secrets")
    for token in (queue.cluster.token("bob"), queue.cluster.worker):
        other = moso.Client(token_file=token)
        with pytest.raises(moso.Error, match="may not read"):
            next(moso.task(task.id, client=other).results())
        ends = moso._native.InOrder(task._client)
        ends.add(task.id + 2, task.id + 3)
        assert isinstance(other._native.read_files([str(ends.next(None)[0][1])])[0], moso.NotFound)
    shown = subprocess.check_output([PROGRAM, "--token-file", queue.cluster.token("bob"), "job", str(task.id + 1)], text=True)
    assert "finished" in shown and "secret" not in shown.replace("secrets", "")


def test_a_map_returns_every_value_once_although_a_node_and_a_worker_are_killed(queue: Queue) -> None:
    workers, nodes, found = [queue.start_worker(), queue.start_worker()], queue.cluster.nodes, []
    calls = int(os.environ.get("CALLS", "10000"))
    for value in queue.pool().map(hex, iter(range(calls)), buffersize=calls // 10):
        found.append(value)
        # One of the nodes leads the map's shard.
        if len(found) in (kills := [calls // 5, 2 * calls // 5, 3 * calls // 5]):
            number = kills.index(len(found)) + 1
            nodes[number].kill()
            nodes[number].wait()
            nodes[number] = queue.cluster.start_node(number)
            workers[0].kill()
    assert found == [hex(number) for number in range(calls)]


NAMED = """
import dataclasses, moso, os, sys, time
@dataclasses.dataclass
class Run:
    number: int
    kinds: frozenset
def runs():
    for number in range(500):
        if number == int(sys.argv[2]):
            print("stuck", flush=True)
            time.sleep(600)
        yield Run(number, frozenset("abcdef"))
def analyse(run):
    os.mkdir(str(run.number))
    return run.number * int(FACTOR)
FACTOR = sys.argv[3]
try:
    print(sum(moso.Executor(queue=sys.argv[1]).map(analyse, runs(), name="fit-7")))
except moso.Error as error:
    print(error)
"""


def test_a_named_map_goes_on_without_its_process_and_the_next_submits_the_rest(queue: Queue, tmp_path: Path) -> None:
    with script(NAMED, queue.name, 200, 2, cwd=tmp_path) as first:
        assert first.stdout and first.stdout.readline() == "stuck\n"
        first.kill()
    queue.start_worker()
    found: list[int] = []
    with pytest.raises(moso.Incomplete):
        found.extend(moso.task("fit-7").results())
    assert found and found == list(range(0, 2 * len(found), 2))
    assert "a different function" in printed(NAMED, queue.name, -1, 3, cwd=tmp_path)
    # A call that ran twice would fail, because its folder exists.
    for _ in range(2):
        assert printed(NAMED, queue.name, -1, 2, cwd=tmp_path) == f"{499 * 500}\n"
    assert list(moso.task("fit-7").results()) == list(range(0, 1000, 2))
    assert [task["jobs"] for task in queue.tasks()] == [500]


def test_a_named_map_can_outgrow_its_first_batch_by_far(queue: Queue) -> None:
    pool = queue.pool()
    pool.map(abs, range(70_000), name="many")
    assert moso.task("many").counts == {"activated": 70_000}
    assert moso.task("many").kill() == 70_000
    with pytest.raises(moso.JobFailed, match="cancelled"):
        next(moso.task("many").results())
