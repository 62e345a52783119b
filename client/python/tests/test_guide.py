"""The README's examples, with a worker in another directory and virtual environment. As root, it also has another account."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterator
from pathlib import Path

import cloudpickle
import pytest
from conftest import PROGRAM, Queue, printed

README = Path(__file__).parents[1] / "README.md"
UNPRIVILEGED = Path(__file__).parents[3] / "tests/suite/unprivileged"


@pytest.fixture
def shared() -> Iterator[Path]:
    """A directory in which both accounts can write."""
    umask = os.umask(0)
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o777)
        yield Path(directory)
    os.umask(umask)


@pytest.fixture
def site(queue: Queue, shared: Path) -> Iterator[Path]:
    """Starts a worker, and returns its virtual environment."""
    site = shared / "site"
    venv.create(site, symlinks=True)
    shutil.copytree(Path(cloudpickle.__file__).parent, next(site.glob("lib/*/site-packages")) / "cloudpickle")
    variables = {
        **{name: value for name, value in os.environ.items() if name != "MOSO_TOKEN_FILE"},
        "VIRTUAL_ENV": str(site),
        "PATH": f"{site}/bin:{sys.base_prefix}/bin:{os.environ['PATH']}",
        "MOSO_CA": str(shutil.copyfile(os.environ["MOSO_CA"], site / "ca.pem")),
        "MOSO_TOKEN": queue.cluster.worker.read_text().strip(),
        "MOSO_NO_ISOLATE": "true",
    }
    command = [str(UNPRIVILEGED), str(PROGRAM), "worker", "--queue", queue.name, "--slots=2", f"--python={site}/bin/python"]
    with subprocess.Popen(command, cwd=site, env=variables) as worker:
        yield site
        worker.terminate()


def test_the_examples_of_the_manual_print_what_they_say(queue: Queue, shared: Path, site: Path) -> None:
    examples = re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL)
    assert len(examples) >= 4
    variables = {**os.environ, "MOSO_TOKEN_FILE": str(queue.cluster.operator), "VIRTUAL_ENV": sys.prefix}
    for example in examples:
        output = printed(example.replace("CERN", queue.name), cwd=shared, env=variables)
        assert output.splitlines() == re.findall(r"print\(.*\) +# (.*)", example)

    where = f"""if True:
        import moso
        for here in (True, False):
            task = moso.submit("echo $PWD $VIRTUAL_ENV", queue="{queue.name}", here=here)
            task.wait()
            print(next(task.jobs())["output"], end="")
    """
    assert printed(where, cwd=shared, env=variables).splitlines() == [f"{shared} {sys.prefix}", f"{site} {site}"]
