"""Each test is a mistake that other systems have made."""

from __future__ import annotations

import concurrent.futures as cf
import ctypes
import itertools
import os
import signal
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

import moso
import pytest
from conftest import Queue, printed, until
from moso import pickles

LIMIT = 100 << 20


def wait_for(file: Path) -> str:
    file.with_suffix(".began").touch()
    while not file.exists():
        time.sleep(0.02)
    return file.name


def job_of(future: cf.Future[Any]) -> int:
    return int(until(lambda: getattr(future, "job", None)))


def test_a_call_waits_for_its_version_of_python_and_says_so(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    queue.start_worker()
    assert queue.pool().submit(abs, -1).result() == 1
    own = pickles.PYTHON
    monkeypatch.setattr(pickles, "PYTHON", "3.99")
    job = job_of(queue.pool().submit(abs, -1))
    until(lambda: "has Python 3.99 with cloudpickle" in caplog.text)
    assert own in caplog.text.partition("only")[2]
    assert "Python 3.99" in queue.cluster.run("explain", job)["verdict"]
    assert "Python 3.99" in str(moso.task(queue.cluster.run("job", job)["task_id"]).explain())
    assert queue.cluster.run("job", job)["attempt"] == 0


def test_a_module_that_the_worker_lacks_fails_only_its_call(
    pool: moso.Executor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "only_here.py").write_text("def seven(): return 7")
    monkeypatch.syspath_prepend(tmp_path)
    seven = __import__("only_here").seven
    sys.path.remove(str(tmp_path))
    with pytest.raises(ModuleNotFoundError, match="only_here"):
        pool.submit(seven).result()
    sys.path.append(str(tmp_path))
    assert pool.submit(seven).result() == 7


def test_a_module_that_was_edited_is_loaded_again_for_the_next_executor(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker("--slots=1")
    source = "import moso, own, sys; print(moso.Executor(queue=sys.argv[1]).submit(own.number).result())"
    for number in (1, 22):
        (tmp_path / "own.py").write_text(f"def number(): return {number}")
        assert printed(source, queue.name, cwd=tmp_path) == f"{number}\n"


class TwoArguments(Exception):
    def __init__(self, run: int, why: str) -> None:
        super().__init__(f"run {run}: {why}")
        self.run = run


class Prefixed(Exception):
    def __init__(self, why: str) -> None:
        super().__init__(f"bad {why}")


class Gone(FileNotFoundError):
    def __init__(self, path: str) -> None:
        super().__init__(2, "gone", path)


@dataclass(frozen=True)
class Frozen(Exception):
    run: int


def raises(kind: type[BaseException], *arguments: object) -> NoReturn:
    raise kind(*arguments)


def test_an_exception_comes_back_whatever_its_constructor_wants(pool: moso.Executor) -> None:
    error = pool.submit(raises, TwoArguments, 7, "no events").exception()
    assert isinstance(error, TwoArguments) and (str(error), error.run) == ("run 7: no events", 7)
    assert "in raises" in str(error.__cause__)
    assert str(pool.submit(raises, Prefixed, "run").exception()) == "bad run"
    assert list(map(str, pool.submit(lambda: [Prefixed("run")]).result())) == ["bad run"]
    error = pool.submit(raises, Gone, "/runs").exception()
    assert isinstance(error, Gone) and (error.errno, error.filename, str(error)) == (2, "/runs", "[Errno 2] gone: '/runs'")
    assert pool.submit(raises, Frozen, 7).exception() == Frozen(7)
    error = pool.submit(lambda: raises(KeyError, threading.Lock())).exception()
    assert isinstance(error, moso.RemoteError) and str(error).startswith("KeyError: ") and "in raises" in str(error.__cause__)


CELL = """
import linecache, moso, sys
source = "def half(runs):\\n    return runs // 0\\n"
linecache.cache["/nowhere/cell.py"] = (len(source), None, source.splitlines(True), "/nowhere/cell.py")
exec(compile(source, "/nowhere/cell.py", "exec"))
print(moso.Executor(queue=sys.argv[1]).submit(half, 1).exception().__cause__)
"""


def test_a_traceback_shows_the_lines_of_a_notebook(queue: Queue) -> None:
    queue.start_worker()
    assert 'File "/nowhere/cell.py", line 2, in half\n    return runs // 0\nZeroDivisionError' in printed(CELL, queue.name)


class Unreadable:
    def __reduce__(self) -> tuple[object, ...]:
        return int, ("not a number",)


def test_what_cannot_be_pickled_or_unpickled_fails_only_its_future(pool: moso.Executor) -> None:
    def local() -> object:
        class Local:
            number = 7

        return Local()

    calls: list[cf.Future[Any]] = [
        pool.submit(Unreadable),
        pool.submit(id, Unreadable()),
        pool.submit(threading.Lock),
        pool.submit(id, threading.Lock()),
    ]
    assert [type(call.exception()) for call in calls] == [ValueError, ValueError, TypeError, TypeError]
    assert vars(type(pool.submit(local).result()))["number"] == 7


def test_an_exit_is_the_calls_exception(pool: moso.Executor) -> None:
    error = pool.submit(sys.exit, 3).exception()
    assert isinstance(error, SystemExit) and error.code == 3
    assert isinstance(pool.submit(raises, KeyboardInterrupt).exception(), KeyboardInterrupt)
    assert "exited with code 0 during the call" in str(pool.submit(os._exit, 0).exception())


def test_an_exit_can_be_returned_like_other_exceptions(pool: moso.Executor) -> None:
    pool.map(lambda code: code or sys.exit(code), [1, 0, 2], name="exits")
    assert list(map(type, moso.task("exits").results(return_exceptions=True))) == [int, SystemExit, int]


def test_a_crash_costs_only_its_own_call_an_attempt(queue: Queue) -> None:
    def attempt(number: int) -> str:
        if number == 300:
            os.kill(os.getpid(), signal.SIGSEGV)
        return os.environ["MOSO_ATTEMPT"]

    pool = queue.pool()
    calls = [pool.submit(attempt, number) for number in range(400)]
    queue.start_worker("--slots=1", "--prefetch=100")
    crashed = calls.pop(300)
    assert isinstance(crashed.exception(), moso.JobFailed) and "SIGSEGV" in str(crashed.exception())
    # A job that was prefetched and given back has a new number for its attempt, but has lost none.
    assert sum(attempt["counted"] for attempt in queue.cluster.run("job", job_of(crashed))["attempts"]) == 3
    for call in [call for call in calls if call.result() != "1"]:
        assert sum(attempt["counted"] for attempt in queue.cluster.run("job", job_of(call))["attempts"]) == 1


def test_a_call_that_holds_the_gil_for_longer_than_a_lease_runs_once(pool: moso.Executor) -> None:
    def hold() -> str:
        ctypes.PyDLL(None).sleep(22)
        return os.environ["MOSO_ATTEMPT"]

    assert pool.submit(hold).result() == "1"


def test_a_value_may_be_as_large_as_the_limit_and_no_larger(pool: moso.Executor) -> None:
    most = LIMIT - (len(b"V" + pickles.dumps(bytes(1 << 20))) - (1 << 20))
    assert pool.submit(bytes, most).result() == bytes(most)
    with pytest.raises(ValueError, match=f"is {LIMIT + 1} bytes, but the limit is {LIMIT}: write it to a file"):
        pool.submit(bytes, most + 1).result()


def test_an_interpreter_stays_only_for_the_same_owner_and_needs(queue: Queue) -> None:
    def seen() -> tuple[int, str, str]:
        return os.getpid(), os.environ["OMP_NUM_THREADS"], os.environ["CUDA_VISIBLE_DEVICES"]

    queue.start_worker("--cores=4", CUDA_VISIBLE_DEVICES="5")
    bob = moso.Client(token_file=queue.cluster.token("bob"))
    pools = [queue.pool(), queue.pool(cores=3), queue.pool(gpus=1), queue.pool(client=bob), queue.pool(env={"A": "b"})]
    first = [pool.submit(seen).result() for pool in pools]
    assert [own[1:] for own in first[:4]] == [("1", ""), ("3", ""), ("1", "5"), ("1", "")]
    assert len({own[0] for own in first}) == 5
    assert [pool.submit(seen).result() for pool in pools] == first
    # The one with the GPU may hold its memory.
    assert moso.submit(f"! kill -0 {first[2][0]}", queue=queue.name, gpus=1, max_attempts=1).wait()


def test_a_cancelled_future_is_done_and_its_job_is_killed(queue: Queue, pool: moso.Executor, tmp_path: Path) -> None:
    running = pool.submit(wait_for, tmp_path / "never")
    until((tmp_path / "never.began").exists)
    new = pool.submit(wait_for, tmp_path / "never")
    assert running.cancel() and new.cancel() and new.cancel()
    with cf.ThreadPoolExecutor() as threads:
        futures = {running, new, threads.submit(str, 1), pool.submit(str, 2)}
        assert set(cf.as_completed(futures)) == futures == cf.wait(futures).done
    until(lambda: queue.cluster.run("job", job_of(running))["state"] == "cancelled")


MEMORY = """
import moso, resource, sys
with moso.Executor(queue=sys.argv[1]) as pool:
    for calls in 10_000, 1_000_000:
        assert sum(pool.map(abs, (n for n in range(calls)), chunksize=100, buffersize=100)) == calls * (calls - 1) // 2
        print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
"""


@pytest.mark.timeout(1500)  # Its 10,000 jobs take over ten minutes on two busy cores.
def test_a_million_calls_need_little_memory_and_an_endless_input_is_read_lazily(queue: Queue, pool: moso.Executor) -> None:
    few_kib, many_kib = map(int, printed(MEMORY, queue.name).split())
    assert many_kib < few_kib + 10_000
    numbers = itertools.count()
    assert list(itertools.islice(pool.map(abs, numbers, buffersize=10), 25)) == list(range(25))
    assert next(numbers) <= 35


def test_calls_share_an_interpreter_and_their_function_is_sent_once(queue: Queue) -> None:
    queue.start_worker("--slots=1")
    pool, table = queue.pool(), os.urandom(1 << 20)
    calls = [pool.submit(lambda at: (os.getpid(), table[at]), at) for at in range(20)]
    assert [call.result() for call in calls] == [(calls[0].result()[0], byte) for byte in table[:20]]
    assert len({queue.cluster.run("job", job_of(call), "--body")["body"][:50] for call in calls}) == 1


def test_a_users_exception_is_not_retried(queue: Queue, pool: moso.Executor) -> None:
    call = pool.submit(lambda: (print("dividing"), 1 / 0))
    assert isinstance(call.exception(), ZeroDivisionError)
    job = queue.cluster.run("job", job_of(call))
    assert (job["state"], job["attempt"], job["output"]) == ("failed", 1, "dividing\n")
    assert job["errors"][0]["text"] == "ZeroDivisionError: division by zero"


FORK = """
import moso, multiprocessing, sys
pool = moso.Executor(queue=sys.argv[1])
assert pool.submit(abs, -1).result() == 1
def child(number):
    return pool.submit(abs, -number).result() + sum(pool.map(abs, [number]))
with multiprocessing.get_context("fork").Pool(4) as children:
    print(children.map(child, range(8)), pool.submit(abs, -9).result())
"""


def test_an_executor_works_on_both_sides_of_a_fork(queue: Queue) -> None:
    queue.start_worker()
    assert printed(FORK, queue.name) == "[0, 2, 4, 6, 8, 10, 12, 14] 9\n"


CLASS = """
import moso, sys
SCALE = 2
class Run:
    def scale(self): return SCALE
pool = moso.Executor(queue=sys.argv[1])
run = pool.submit(Run).result()
SCALE = 3
print(type(run) is Run, run.scale(), pool.submit(Run.scale, run).result())
"""


def test_a_class_that_comes_back_leaves_the_original_alone(queue: Queue) -> None:
    queue.start_worker()
    assert printed(CLASS, queue.name) == "True 3 3\n"


def test_a_failed_call_keeps_its_large_arguments_for_a_retry(queue: Queue, pool: moso.Executor, tmp_path: Path) -> None:
    def store(data: bytes) -> None:
        (tmp_path / "late" / str(len(data))).write_bytes(data)

    with pytest.raises(FileNotFoundError):
        pool.submit(store, os.urandom(100_000)).result()
    with pytest.raises(FileNotFoundError):
        list(pool.map(store, [os.urandom(200_000)]))
    (tmp_path / "late").mkdir()
    queue.cluster.run("retry", "--queue", queue.name, "--state", "failed")
    until(lambda: sorted(os.listdir(tmp_path / "late")) == ["100000", "200000"])
