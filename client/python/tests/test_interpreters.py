"""Calls share an interpreter, and find it as they would find a new one."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from conftest import Queue, printed, until

LEAKS = """
import moso, os, signal, sys
class Calibration:
    @classmethod
    def factor(cls):
        if not hasattr(cls, "known"):
            cls.known = CUT * 10
        return cls.known
def change():
    import sets_a_variable
    found = [os.environ.get(name) for name in ("NEW", "KEPT", "GONE", "IMPORTED")]
    os.environ.update(NEW="1", KEPT="2", IMPORTED="3")
    del os.environ["GONE"]
    is_own_stream, sys.stdout = sys.stdout is sys.__stdout__, sys.stderr
    return os.getpid(), found, os.umask(0o777) == 0o777, signal.alarm(500), is_own_stream, Calibration.factor() // CUT
pool, seen = moso.Executor(queue=sys.argv[1], env={"KEPT": "a", "GONE": "b"}), []
for CUT in 1, 2, 3:
    seen.append(pool.submit(change).result())
assert seen == [(seen[0][0], [None, "a", "b", "c"], False, 0, True, 10)] * 3, seen
"""


def test_no_call_sees_what_another_has_done_to_the_process(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker("--slots=1")
    (tmp_path / "sets_a_variable.py").write_text("import os; os.environ['IMPORTED'] = 'c'")
    printed(LEAKS, queue.name, cwd=tmp_path)


PICKLES = """
import dataclasses, moso, multiprocessing, pickle, sys
@dataclasses.dataclass
class Model:
    weights: list
def call(number):
    return number * number
def load(number):
    return -number
def train(other):
    with multiprocessing.Pool(2) as pool:
        return pickle.dumps(Model(pool.map(call, [2, 3]) + pool.map(other, [4])))
print(pickle.loads(moso.Executor(queue=sys.argv[1]).submit(train, load).result()))
"""


def test_a_call_can_pickle_the_functions_and_classes_of_its_script(queue: Queue) -> None:
    queue.start_worker()
    assert printed(PICKLES, queue.name) == "Model(weights=[4, 9, -4])\n"


RELOADS = """
import importlib, moso, pathlib, sys
pool = moso.Executor(queue=sys.argv[1])
pool.submit(abs, 0).result()
pathlib.Path("own.py").write_text("def number(_): return 1")
importlib.invalidate_caches()
import own
print(*pool.map(own.number, range(3)))
pathlib.Path("own.py").write_text("def number(_): return 22")
importlib.reload(own)
print(*pool.map(own.number, range(3)))
"""


def test_an_executor_follows_the_reload_of_a_module(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker("--slots=1")
    assert printed(RELOADS, queue.name, cwd=tmp_path) == "1 1 1\n22 22 22\n"


def test_the_processes_that_a_call_leaves_behind_end_with_it(queue: Queue) -> None:
    queue.start_worker("--slots=1")
    pool = queue.pool()
    first = pool.submit(os.getpid).result()
    assert pool.submit(subprocess.call, ["true"]).result() == 0
    assert pool.submit(os.getpid).result() == first
    child = pool.submit(lambda: subprocess.Popen(["sleep", "600"]).pid).result()
    orphan = int(pool.submit(subprocess.check_output, "sleep 600 >&- & echo $!", shell=True).result())
    until(lambda: not any(Path(f"/proc/{pid}/cwd").exists() for pid in (child, orphan)))
    assert pool.submit(os.getpid).result() != first


def test_the_programs_of_a_call_know_its_job(queue: Queue) -> None:
    queue.start_worker("--slots=1")
    pool = queue.pool()
    for _ in range(2):
        call: Any = pool.submit(subprocess.check_output, ["printenv", "MOSO_JOB_ID"], text=True)
        assert int(call.result()) == call.job


ANNOTATIONS = """
import dataclasses, moso, sys, threading
LOCK = threading.Lock()
class Cuts:
    mass: float
@dataclasses.dataclass
class Node:
    next: "Missing"
def fields(node: "Missing"):
    return node, Cuts.__annotations__
print(*moso.Executor(queue=sys.argv[1]).submit(fields, Node(None)).result())
"""


def test_annotations_travel_even_if_their_names_are_undefined(queue: Queue) -> None:
    queue.start_worker()
    source = ANNOTATIONS.replace('"', "") if sys.version_info >= (3, 14) else ANNOTATIONS
    assert printed(source, queue.name) == "Node(next=None) {'mass': <class 'float'>}\n"
