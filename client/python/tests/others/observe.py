"""What jobs see, and what the cluster says of them."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any


def variables() -> dict[str, str]:
    return dict(os.environ)


def hang(file: Path) -> None:
    """Notes its job in the file, and runs until it is killed."""
    file.write_text(os.environ["MOSO_JOB_ID"])
    time.sleep(600)


def ask(*words: str) -> Any:
    return json.loads(subprocess.check_output(["moso", *words, "--json"]))


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.05)


def job_in(file: Path) -> str:
    until(lambda: file.exists() and file.read_text())
    return file.read_text().strip()


def await_killed(job: str) -> None:
    until(lambda: ask("job", job)["state"] == "cancelled")


def assert_has(seen: dict[str, str], *, queue: str, cores: int, memory: int, disk: int, seconds: int, gpus: int) -> None:
    """`seen`: the variables of a job."""
    assert (seen["MOSO_QUEUE"], seen["MOSO_CORES"], seen["MOSO_MEMORY_MIB"]) == (queue, str(cores), str(memory))
    assert len([gpu for gpu in seen["CUDA_VISIBLE_DEVICES"].split(",") if gpu.isdecimal()]) == gpus
    needs = ask("job", seen["MOSO_JOB_ID"])["needs"]
    assert (needs["cores"], needs["memory_mib"], needs["disk_mib"], needs["wall_time_s"]) == (cores, memory, disk, seconds)
