"""A named map is refused whenever its values could differ, and only then."""

from __future__ import annotations

from pathlib import Path

import moso
import pytest
from conftest import Queue, printed
from moso.digests import Digest


def test_a_digest_sees_all_that_travels_and_each_object_once() -> None:
    def of(cut: int, scale: int) -> bytes:
        class Selection:
            _cut = cut

        def analyse() -> object:
            return Selection

        vars(analyse)["scale"] = scale
        mesh: list[list[object]] = [[] for _ in range(50)]
        for node in mesh:
            node += mesh
        (digest := Digest("map", {})).add((analyse, mesh))
        return digest.value()

    assert len({of(1, 1), of(1, 1), of(2, 1), of(1, 2)}) == 3


FILES = {
    "own.py": """
import functools, os, threading
import cuts
LOCK, SEEN, TABLE = threading.Lock(), {os.getpid(): 0}, {"scale": [101]}
@functools.cache
def analyse(run):
    from fits import shapes
    return run * TABLE["scale"][0]
""",
    "cuts.py": "WIDTH, LIMIT = 102, 103\ndef heavy(): return LIMIT",
    "fits/__init__.py": "",
    "fits/shapes.py": "from .errors import *",
    "fits/errors.py": "SIGMA = 104",
    "fits/peaks.py": "MASS = 105",
    "tools/late.py": "DELAY = 106",
    "named.py": "import importlib\ndef get(): return importlib.import_module('deep')",
    "deep.py": "DEPTH = 107",
    "plots.py": "COLOUR = 108",
}
DIGEST = """
import cloudpickle, sys
sys.dont_write_bytecode = True
import cuts, fits.peaks, own, plots
from moso.digests import Digest
def late():
    from tools import late
    return cuts.WIDTH + fits.peaks.MASS + __import__("named").get().DEPTH
if sys.argv[1] == "by value":
    cloudpickle.register_pickle_by_value(cuts)
print(Digest("map", {"": (own.analyse, cuts.heavy, late) if sys.argv[1] == "imported" else cuts.heavy}).value().hex())
"""


def digest_after(folder: Path, old: str, new: str, how: str = "imported") -> str:
    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text.replace(old, new))
    return printed(DIGEST, how, cwd=folder)


def test_a_digest_sees_the_edits_of_all_own_modules_that_a_function_imports(tmp_path: Path) -> None:
    assert len({digest_after(tmp_path, *edit) for edit in [("", ""), ("108", "6"), ("LOCK,", "# A comment.\nLOCK,")]}) == 1
    assert len({digest_after(tmp_path, str(number), "6") for number in range(100, 108)}) == 8
    assert len({digest_after(tmp_path, number, "6", "by value") for number in ("100", "102", "103")}) == 2


SETS = """
import dataclasses, enum, sys
from moso.digests import Digest
Colour = enum.Enum("Colour", dict(RED=1, GREEN=2, BLUE=3, GREY=int(sys.argv[1])))
@dataclasses.dataclass(frozen=True)
class Dot:
    colour: Colour
(digest := Digest("map", {})).add([set(Colour) - {Colour.GREY}, {Dot(Colour.RED), Dot(Colour.BLUE)}])
print(digest.value().hex())
"""


def test_a_digest_does_not_depend_on_the_order_of_a_set() -> None:
    [same] = {printed(SETS, 4, env={"PYTHONHASHSEED": str(seed)}) for seed in range(6)}
    assert printed(SETS, 5) != same


ANNOTATED = """
import abc, dataclasses, typing
from moso.digests import Digest
class Shape(abc.ABC):
    sides: int
class Pair(typing.NamedTuple):
    left: int
@dataclasses.dataclass
class Point:
    x: int
print(Digest("map", {"": (Shape, Pair(1), Point(1))}).value().hex())
"""


def test_a_digest_of_annotated_classes_does_not_depend_on_their_lines() -> None:
    assert printed(ANNOTATED) == printed(f"# A comment.\n{ANNOTATED}") != printed(ANNOTATED.replace("left", "right"))


CLASSES = """
import dataclasses, enum, moso, sys
class Quality(enum.Enum):
    GOOD = 1
class Bad(Exception):
    pass
def main():
    @dataclasses.dataclass
    class Run:
        number: int
    def check(run):
        if run.number == 3:
            raise Bad
        return run, isinstance(run, Run), Quality.GOOD
    def runs():
        yield from map(Run, range(int(sys.argv[2])))
    if sys.argv[2] == "read":
        *good, bad = moso.task("classes").results(return_exceptions=True)
        assert [value[1:] for value in good] == [(True, Quality.GOOD)] * 3 and isinstance(bad, Bad)
        return
    try:
        for number, value in enumerate(moso.Executor(queue=sys.argv[1]).map(check, runs(), name="classes")):
            print(value == (Run(number), True, Quality.GOOD))
    except Bad:
        print("bad")
main()
"""


def test_all_processes_of_a_named_map_have_the_same_classes(queue: Queue) -> None:
    queue.start_worker()
    assert printed(CLASSES, queue.name, 2).split() == ["True", "True"]
    assert printed(CLASSES, queue.name, 4).split() == ["True", "True", "True", "bad"]
    printed(CLASSES, queue.name, "read")


def test_a_refusal_says_what_differs(queue: Queue, tmp_path: Path) -> None:
    queue.pool().map(abs, [1, 2], name="same")
    with pytest.raises(moso.Error, match=r"with a different working directory \(cwd\):"):
        queue.pool(cwd=tmp_path).map(abs, [1, 2], name="same")
    with pytest.raises(moso.Error, match="with a different chunksize and a different env or python:"):
        queue.pool(env={"A": "1"}).map(abs, [1, 2], name="same", chunksize=2)
    with pytest.raises(moso.Error, match="with other arguments:"):
        queue.pool().map(abs, [1, 3], name="same")
    assert moso.task("same").kill() == 2
