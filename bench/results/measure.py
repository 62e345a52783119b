"""Runs the benchmarks of `bench/publish`, and stores their reports in this directory."""

from __future__ import annotations

import json
import os
import platform
import re
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[1]
ROUNDS = 3
# The arguments of each benchmark. Those without `--rounds` are repeated here. Short ones come first, to fail early.
RUNS = {
    "latency": "latency --tls --rate 500 --seconds 10",
    "running": "running --tls --jobs 500000 --heartbeat 15s --seconds 15 --through 0 --failover",
    "nodes": f"scale-out --rounds {ROUNDS} --seconds 10",
    "service": f"compare --rounds {ROUNDS} --seconds 60 --tables service --only production,bullmq",
    "peaks": f"compare --rounds {ROUNDS} --seconds 60 --tables single,batches --only production,redis,valkey,nats",
}


def output(*command: str) -> str:
    return subprocess.run(command, cwd=CHECKOUT, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def committed_head() -> str:
    changed = output("git", "status", "--porcelain", "--", ".", ":!*.md", ":!bench/results/*.json", ":!bench/results/*.svg")
    if changed:
        sys.exit(f"results must name their commit, so commit these changes first:\n{changed}")
    return output("git", "rev-parse", "--short=8", "HEAD")


def refuse_node_settings() -> None:
    if variables := [name for name in os.environ if name.startswith("MOSO_NODE")]:
        sys.exit(f"unset {', '.join(variables)}: published results must come from the default node")


def describe_machine() -> dict[str, Any]:
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    disk = output("findmnt", "--noheadings", "--output", "FSTYPE", "--target", tempfile.gettempdir()).split()[-1]
    if disk == "tmpfs":
        sys.exit(f"{tempfile.gettempdir()} is in memory, where syncs cost nothing: set TMPDIR to a directory on a disk")
    cores = f"{len(os.sched_getaffinity(0))} cores ({processor[1] if processor else platform.machine()})"
    return {
        "date": time.strftime("%Y-%m-%d"),
        "machine": f"{cores}, {memory:.0f} GiB of memory, {disk}, Linux {platform.release().split('-')[0]}",
    }


def read_report(path: Path) -> Any:
    """Leaves out its bulk and the details of this machine. A run that ends with an error has no report."""
    omitted = {"setup", "options", "histograms"}
    text = path.read_text() if path.exists() else ""
    return json.loads(text or "{}", object_pairs_hook=lambda pairs: {k: v for k, v in pairs if k not in omitted})


def bench(programs: Path, arguments: list[str]) -> tuple[int, Any]:
    """Returns the exit status and the report."""
    print(f"== moso-bench {shlex.join(arguments)}", flush=True)
    with tempfile.NamedTemporaryFile() as file:
        return subprocess.call([programs / "moso-bench", *arguments, "--json", file.name]), read_report(Path(file.name))


def measure_figures() -> None:
    refuse_node_settings()
    figures = {"commit": committed_head(), **describe_machine(), "compiler": " ".join(output("rustc", "--version").split()[:2])}
    output("ops/setup", "--build-only")
    # Built together, the node would get tokio's `test-util` from `peers`, which slows down its clock.
    output("cargo", "build", "--locked", "--release", "-p", "moso-node")
    output("cargo", "build", "--locked", "--release", "-p", "moso-bench", "--features", "peers")
    programs = Path(json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1"))["target_directory"], "release")
    os.environ["NODE_PATH"] = output("tests/suite/need", "bullmq")
    os.environ["PATH"] = output("tests/suite/need", "peers") + ":" + os.environ["PATH"]
    started = time.monotonic()
    for name, line in RUNS.items():
        arguments, reports = [*line.split(), "--shards", "64"], []
        for _ in range(1 if "--rounds" in line else ROUNDS):
            status, report = bench(programs, arguments)
            if status:
                sys.exit(f"the benchmark {name} ended with status {status}, so nothing was published")
            reports.append(report if isinstance(report, list) else {key: value for key, value in report.items() if key != "readings"})
        figures[name] = {"arguments": shlex.join(arguments), "reports": reports}
    (HERE / "figures.json").write_text(json_line(figures | {"minutes": minutes_since(started)}))


def minutes_since(started: float) -> int:
    return round((time.monotonic() - started) / 60)


def json_line(record: dict[str, Any]) -> str:
    return json.dumps(record, ensure_ascii=False) + "\n"


if __name__ == "__main__":
    measure_figures()
