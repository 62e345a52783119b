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
        (digest := Digest({})).add((analyse, mesh))
        return digest.value()

    assert len({of(1, 1), of(1, 1), of(2, 1), of(1, 2)}) == 3


OWN = """
import functools, logging, os, threading
import cuts
LOG, LOCK, SEEN, table = logging.getLogger("own"), threading.Lock(), {os.getpid(): 0}, None
SCALE = 1

def guarded(function):
    @functools.wraps(function)
    def inner(run):
        with LOCK:
            return function(run)
    return inner

@functools.cache
def offset():
    return 20

class Fit:
    def of(self, run):
        return run + 300

@guarded
def analyse(run, weight=4000):
    LOG.debug("%s %s", SEEN, table)
    return Fit().of(run) * SCALE * weight + offset() + cuts.MASS

def plot():
    return 50000
"""
DIGEST = """
import cloudpickle, sys
sys.dont_write_bytecode = True
import cuts, own
from moso.digests import Digest
if sys.argv[1] == "by value":
    cloudpickle.register_pickle_by_value(cuts)
print(Digest({"": (own.analyse, cuts.heavy, lambda: cuts.WIDTH)}).value().hex())
"""


@pytest.mark.parametrize("how", ["imported", "by value"])
def test_a_digest_sees_the_edits_of_own_modules_that_matter(tmp_path: Path, how: str) -> None:
    def after(old: str, new: str) -> str:
        (tmp_path / "own.py").write_text(OWN.replace(old, new))
        (tmp_path / "cuts.py").write_text("MASS, WIDTH, LIMIT = 91, 77, 88\ndef heavy(): return LIMIT".replace(old, new))
        return printed(DIGEST, how, cwd=tmp_path)

    harmless = [("", ""), ("50000", "6"), ("SCALE = 1", "# A comment.\nSCALE = 1"), ("}, None", "}, []")]
    assert len({after(*edit) for edit in harmless}) == 1
    edits = [("", ""), ("SCALE = 1", "SCALE = 2"), *((number, "6") for number in ("20", "300", "4000", "91", "77", "88"))]
    assert len({after(*edit) for edit in edits}) == len(edits)


def test_a_refusal_says_what_differs(queue: Queue, tmp_path: Path) -> None:
    queue.pool().map(abs, [1, 2], name="same")
    with pytest.raises(moso.Error, match=r"with another working folder \(cwd\):"):
        queue.pool(cwd=tmp_path).map(abs, [1, 2], name="same")
    with pytest.raises(moso.Error, match="with another chunksize and another env:"):
        queue.pool(env={"A": "1"}).map(abs, [1, 2], name="same", chunksize=2)
    with pytest.raises(moso.Error, match="with other arguments:"):
        queue.pool().map(abs, [1, 3], name="same")
    assert moso.task("same").kill() == 2
