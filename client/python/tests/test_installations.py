"""A call runs with the caller's code, or the caller is told."""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import moso
import pytest
from conftest import Queue, printed
from moso import surroundings


def installation(directory: Path, version: int) -> Path:
    """Creates a virtual environment with one version of a package, and returns its site-packages directory."""
    venv.create(directory, symlinks=True)
    [site] = directory.glob("lib/*/site-packages")
    (site / "tests.pth").write_text(sysconfig.get_path("purelib"))
    (site / "calib.py").write_text(f"def scale(x): return x * {version}")
    (info := site / f"lab_tools-{version}.dist-info").mkdir()
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: lab-tools\nVersion: {version}\n")
    (info / "RECORD").write_text("calib.py,,\n")
    return site


def run_in(directory: Path, source: str, *arguments: str) -> tuple[str, str]:
    command = [str(directory / "bin/python"), "-c", source, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, cwd=directory, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout, done.stderr


VERSIONS = """
import moso, sys
pool = moso.Executor(queue=sys.argv[1], python=sys.executable if sys.argv[2:] else None)
print(*pool.map(lambda x: __import__("calib").scale(x), [10, 21]), pool.submit(exec, "import extra").exception())
"""


def test_the_caller_is_warned_once_of_other_and_missing_packages(queue: Queue, tmp_path: Path) -> None:
    installation(tmp_path / "site", 1)
    (installation(tmp_path / "user", 2) / "extra.py").touch()
    queue.start_worker("--slots=1", f"--python={tmp_path}/site/bin/python")
    assert "python=" not in run_in(tmp_path / "site", VERSIONS, queue.name)[1]
    values, warnings = run_in(tmp_path / "user", VERSIONS, queue.name)
    assert values == "10 21 No module named 'extra'\n"
    assert warnings.count("has lab_tools 1 instead of 2") == warnings.count("did not find the module extra") == 1


def test_a_call_can_use_the_interpreter_of_its_caller(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker(PYTHONPATH=str(installation(tmp_path / "site", 1)))
    (installation(tmp_path / "user", 2) / "extra.py").touch()
    values, warnings = run_in(tmp_path / "user", VERSIONS, queue.name, "own")
    assert values == "20 42 None\n" and "package" not in warnings
    assert queue.pool(python=tmp_path / "user").submit(lambda: sys.prefix).result() == str(tmp_path / "user")


def test_here_replaces_the_environment_of_the_worker(queue: Queue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    installation(tmp_path, 1)
    queue.start_worker("--slots=1", f"--python={tmp_path}/bin/python", SITE="worker")
    for name, value in {"MOSO_HERE": "1", "CUT": "5", "API_TOKEN": "hush"}.items():
        monkeypatch.setenv(name, value)

    def look() -> list[str | None]:
        return [sys.prefix, *map(os.getenv, ("SITE", "CUT", "API_TOKEN"))]

    assert queue.pool().submit(look).result() == [sys.prefix, None, "5", None]
    assert queue.pool(here=False).submit(look).result() == [str(tmp_path), "worker", None, None]


def test_an_unsuitable_interpreter_is_named(queue: Queue, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    queue.start_worker()
    with pytest.raises(ValueError, match="not a program on the PATH"):
        queue.pool(python="3.12")
    with pytest.raises(moso.JobFailed, match=r"cannot start /.*/missing"):
        queue.pool(python=tmp_path / "missing", max_attempts=1).submit(abs, 1).result()
    monkeypatch.setattr(surroundings, "PYTHON", "3.99")
    with pytest.raises(RuntimeError, match=r"but the caller has 3\.99"):
        queue.pool(python=sys.executable).submit(abs, 1).result()


EDITED = """
import sys
sys.dont_write_bytecode = True
import commented, model, moso, runs
values = moso.Executor(queue=sys.argv[1]).map(lambda run: model.FIT + commented.CUT, [runs.Run(), 0], name="edited")
print(*values if sys.argv[2:] else ())
"""


def test_a_named_map_runs_its_modules_as_they_were_submitted(queue: Queue, tmp_path: Path) -> None:
    def write(fit: int, comment: str = "") -> None:
        for name, text in {"model": f"FIT = {fit}", "runs": f"class Run: n = {fit}", "commented": f"CUT = 0 {comment}"}.items():
            (tmp_path / f"{name}.py").write_text(text)

    write(1)
    printed(EDITED, queue.name, cwd=tmp_path)
    write(22, "# No change.")
    queue.start_worker("--slots=1")
    assert moso.task("edited").wait()
    write(1)
    output = printed(EDITED, queue.name, "read", cwd=tmp_path, stderr=subprocess.STDOUT)
    assert "1 1" in output and "22" not in output.split()


WAITING = """
import sys
sys.dont_write_bytecode = True
import moso.sources, pathlib, own, time
moso.sources.COPIES_BYTES_MAX = int(sys.argv[2])
def lazy():
    import later
    return later.N
pool = moso.Executor(queue=sys.argv[1], max_attempts=1)
gate = pool.submit(own.wait)
while not pathlib.Path("started").exists():
    time.sleep(0.01)
calls = [pool.submit(lazy), pool.submit(own.number)]
pathlib.Path("later.py").write_text("N = 22")
pathlib.Path("go").touch()
print(*(call.exception() or call.result() for call in calls))
"""
OWN = """
import pathlib, time
def number():
    import later
    return later.N
def wait():
    pathlib.Path("started").touch()
    while not pathlib.Path("go").exists():
        time.sleep(0.01)
"""


@pytest.mark.parametrize(("limit", "expected"), [(10_000, "1 1\n"), (0, "later.py has changed since the call was submitted")])
def test_an_edit_does_not_reach_waiting_calls(queue: Queue, tmp_path: Path, limit: int, expected: str) -> None:
    (tmp_path / "own.py").write_text(OWN)
    (tmp_path / "later.py").write_text("N = 1")
    queue.start_worker("--slots=1")
    assert expected in printed(WAITING, queue.name, str(limit), cwd=tmp_path)
