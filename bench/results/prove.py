"""Runs the steps of `bench/prove`. The programs and logs are kept in `target/proof`, and the reports in this directory.

A run replaces the report of its step, and adds a line to `proofs.jsonl`.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from measure import (
    CHECKOUT,
    HERE,
    committed_head,
    describe_machine,
    json_line,
    minutes_since,
    output,
    read_report,
    refuse_node_settings,
)

WORK = CHECKOUT / "target/proof"
RUN_MINUTES_MAX = 70
GRID_RUNNING_MIN = 200_000


@dataclass(frozen=True)
class Run:
    """Arguments of `moso-bench`. RATE is half of the highest rate that the run `rate_of` has found."""

    arguments: str
    long: str
    short: str
    rate_of: str = ""
    needs: tuple[str, ...] = ()
    # In a user namespace, an ordinary user may mount small disks.
    mounts: bool = False


def workload_runs(name: str, mix: str = "") -> dict[str, Run]:
    """A workload always has TLS, tokens and 64 shards. It is timed, so its nodes keep the number of threads that suits the machine."""
    load, rate = f"--workload {name} {mix}", f"{name}-rate"
    soak = f"soak {load} --rate RATE"
    return {
        rate: Run(f"capacity {load} --rate 1000", "--seconds 60 --trials 6", "--seconds 20 --trials 2"),
        name: Run(soak, "--minutes 60 --kill-every 10m", "--minutes 6 --kill-every 1m", rate),
        f"{name}-days": Run(soak, "--minutes 30 --day 5m", "--minutes 11 --day 2m", rate, ("faketime",)),
    }


RUNS = {
    **workload_runs("service"),
    # 200,000 jobs must be running, although some slots always wait for a job, and killing the largest task frees 10,000 at once.
    **workload_runs("grid", mix="--mix workers=2120"),
    "survive": Run(
        "survive --production --slots 100 --faults kill,hang,outage,restart",
        "--workers 10000 --hold 70s --outage 5m",
        "--workers 1000 --hold 20s --outage 70s",
    ),
    "repairs": Run("chaos --production --repairs", "--minutes 30", "--minutes 4", needs=("faketime", "strace"), mounts=True),
    "small-disks": Run("chaos --production --small-disks 1536,1664,1792 --bound 5m", "--minutes 30", "--minutes 1", mounts=True),
}


def make_packages() -> None:
    commit, packages = committed_head(), WORK / "packages"
    (WORK / "COMMIT").unlink(missing_ok=True)
    shutil.rmtree(packages, ignore_errors=True)
    subprocess.run(["ops/package", "--to", packages], cwd=CHECKOUT, check=True)
    if output("git", "diff", "--name-only", commit, "--", "*.rs", "Cargo.*"):
        sys.exit(f"the source has changed since {commit} during the build: make the packages again")
    (archive,) = packages.glob("moso-*-linux-*.tar.gz")
    programs = f"{archive.name.removesuffix('.tar.gz')}/bin"
    subprocess.run(["tar", "-xzf", archive, "--strip-components=1", programs], cwd=WORK, check=True)
    (WORK / "COMMIT").write_text(commit)


@dataclass(frozen=True)
class Proof:
    programs: Path
    reports: Path
    is_short: bool

    def commit(self) -> str:
        return "" if self.is_short or not (WORK / "COMMIT").exists() else (WORK / "COMMIT").read_text()

    def path(self, name: str) -> Path:
        return self.reports / f"proof-{name}.json"

    def record(self, name: str) -> Any:
        return json.loads(self.path(name).read_text()) if self.path(name).exists() else {}

    def has_passed(self, name: str) -> bool:
        if name not in RUNS:
            return (WORK / "COMMIT").exists()
        record = self.record(name)
        return bool(record.get("passed")) and record["commit"] == self.commit()

    def arguments(self, run: Run) -> list[str]:
        line = f"{run.arguments} {run.short if self.is_short else run.long}"
        if run.rate_of:
            highest = self.record(run.rate_of)
            if not highest.get("passed") or highest["machine"] != describe_machine()["machine"]:
                sys.exit(f"this run needs the highest rate on this machine: run {run.rate_of} first")
            line = line.replace("RATE", str(round(highest["report"]["jobs_per_s"] / 2)))
        return line.split()

    def run(self, name: str) -> bool:
        run, arguments = RUNS[name], self.arguments(RUNS[name])
        if not (self.programs / "moso-bench").exists() or not (self.is_short or self.commit()):
            sys.exit(f"{self.programs} has no programs: " + ("build them" if self.is_short else "run the step packages"))
        for need in run.needs:
            output("tests/suite/need", need)
        setup, started = describe_machine() | {"commit": self.commit()}, time.monotonic()
        log = WORK / f"{'short-' if self.is_short else ''}{name}.log"
        print(f"== {name}: moso-bench {shlex.join(arguments)}", flush=True)
        with tempfile.TemporaryDirectory() as scratch:
            # The run belongs to another user if this one is root.
            os.chmod(scratch, 0o1777)
            report = Path(scratch, "report.json")
            command: list[str | Path] = [CHECKOUT / "tests/suite/unprivileged", "env", f"TMPDIR={scratch}", "timeout", "--foreground"]
            command += [f"{RUN_MINUTES_MAX}m", *(["unshare", "-rm"] if run.mounts else []), self.programs / "moso-bench"]
            status = run_logged([*command, *arguments, "--json", report], log)
            found = read_report(report)
        passed = status == 0 and (name != "grid" or found["running_min"] >= GRID_RUNNING_MIN)
        record = setup | {"arguments": shlex.join(arguments), "passed": passed, "minutes": minutes_since(started)}
        self.path(name).write_text(json_line(record | {"report": found}))
        with (self.reports / "proofs.jsonl").open("a") as runs:
            runs.write(json_line({"name": name, **record, "finding": ". ".join([summarise(found), *doubts(found)])}))
        return passed


def summarise(report: Any) -> str:
    if not report:
        return "No report"
    if "trials" in report:
        return f"At most {report['jobs_per_s'] or 0:,.0f} jobs/s"
    if "growth" in report["checks"]:
        trends = (trend for trend in report["trends"] if trend["earlier"] and trend["later"])
        return "; ".join("{name}: {earlier:,.0f} on the first steady day, {later:,.0f} on the last".format(**trend) for trend in trends)
    if "steps" in report:
        return f"{report['interrupted']:,} of {report['jobs']:,} jobs interrupted"
    if "cycles" in report:
        return f"Disks filled and emptied {len(report['cycles'])} times"
    if "each_fault" in report:
        return f"{len(report['each_fault'])} faults"
    running = f", at least {report['running_min']:,} running outside incidents" if report.get("running_min") else ""
    return f"{report['ended']:,} jobs ended{running}, {report['nodes_killed']} nodes killed"


def doubts(report: Any) -> Iterator[str]:
    """Yields what has failed, and what the run could not decide."""
    for name, check in report.get("checks", {}).items():
        if not check["passed"]:
            yield f"{name.title()}: {check['problems']['examples'][0]}"
        elif check["inconclusive"]:
            yield f"{name.title()} is **inconclusive**: {check['inconclusive']}"
    yield from filter(None, [report.get("overload"), *report.get("problems", [])[:1]])


def run_logged(command: Sequence[str | Path], log: Path) -> int:
    with subprocess.Popen(command, cwd=CHECKOUT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        subprocess.run(["tee", log], stdin=process.stdout, check=True)
    return process.returncode


def main(arguments: list[str]) -> None:
    builds = {"packages": make_packages}
    proof, steps = Proof(WORK / "bin", HERE, is_short=False), [*builds, *RUNS]
    if arguments == ["--list"]:
        print("\n".join(f"{name:14}{'passed' if proof.has_passed(name) else 'to do'}" for name in steps))
        return
    if arguments[:1] == ["--short"] and len(arguments) > 1:
        proof, steps = Proof(Path(arguments[1]).resolve(), WORK / "short", is_short=True), [*RUNS]
        arguments = arguments[2:] or steps
    if unknown := [name for name in arguments if name not in steps]:
        sys.exit(f"there is no step {unknown[0]!r}: use {', '.join(steps)}, or see --help")
    refuse_node_settings()
    os.umask(0o022)
    (WORK / "short").mkdir(parents=True, exist_ok=True)
    failed = []
    for name in arguments or (name for name in steps if not proof.has_passed(name)):
        if name in builds:
            builds[name]()
            continue
        if not proof.run(name):
            failed.append(name)
        if not proof.is_short:
            output("bench/publish", "pages")
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; the logs are in {WORK}")


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except subprocess.CalledProcessError as error:
        sys.exit(f"{shlex.join(map(str, error.cmd))} ended with status {error.returncode}")
