"""Writes the results page, its charts and the README's table from the reports in this directory."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

import matplotlib
from matplotlib.figure import Figure
from prove import RUNS

HERE = Path(__file__).resolve().parent
MOSO = "moso, production setup"
RATE = "jobs/s"
# By load, system and column: the value of each round.
Loads = dict[str, dict[str, dict[str, list[float]]]]


def spread(values: Iterable[float]) -> str:
    ordered = sorted(values)
    middle = median(ordered)
    form = ",.0f" if middle >= 100 or not any(ordered) else ".1f" if middle >= 10 else ".2f" if middle >= 0.1 else ".3f"
    return f"{middle:{form}} ({ordered[0]:{form}}–{ordered[-1]:{form}})"


def ratios(values: Sequence[float], bases: Sequence[float]) -> list[float]:
    return [value / base for value, base in zip(values, bases, strict=True)]


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (head, *rows)]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:]])


def section(title: str, *runs: Any) -> str:
    return "\n".join([f"## {title}\n\n```sh", *(f"moso-bench {run['arguments']}" for run in runs), "```"])


def chart(name: str, title: str, panels: dict[str, dict[str, list[float]]]) -> str:
    """Draws a bar for each median and a line for its range, and returns the Markdown that shows the chart."""
    heights = [len(bars) for bars in panels.values()]
    figure = Figure(figsize=(7.5, 0.3 * sum(heights) + 0.7 * len(heights)), layout="constrained")
    for axes, (heading, bars) in zip(figure.subplots(len(panels), squeeze=False, height_ratios=heights).flat, panels.items(), strict=True):
        for label, values in reversed(bars.items()):
            axes.barh(label, median(values), color="#3b8a4e" if label.startswith("moso") else "#aab2ba")
            axes.plot([min(values), max(values)], [label] * 2, color="black", marker="|", linewidth=1)
        axes.set_title(f"{heading}, jobs/s", loc="left", fontsize=10)
        axes.spines[["top", "right"]].set_visible(False)
    return save(figure, name, title)


def save(figure: Figure, name: str, title: str) -> str:
    with matplotlib.rc_context({"svg.hashsalt": name, "svg.fonttype": "none"}):
        figure.savefig(HERE / f"{name}.svg", metadata={"Date": None, "Creator": None})
    return f"![{title}](../results/{name}.svg)"


def compared_loads(figures: Any) -> Loads:
    tables = [pair for run in ("service", "peaks") for pair in figures[run]["reports"][0]["values"]]
    return {load.capitalize(): {system: dict(cells) for system, cells in rows} for load, rows in tables}


def headline(loads: Loads) -> str:
    rows = []
    for load, systems in loads.items():
        if len(systems) < 2:
            raise SystemExit(f"no other system was measured for {load!r}: see the output of moso-bench")
        for place, system in enumerate(sorted(set(systems) - {MOSO}, key=lambda name: (name == "Redis", name))):
            relative = ratios(systems[MOSO][RATE], systems[system][RATE])
            verdict = "faster" if min(relative) > 1 else "**slower**" if max(relative) < 1 else "within the noise"
            rows.append(["" if place else load, system, f"{spread(relative)}: {verdict}"])
    return table(["Load", "Compared with", "moso's relative rate"], rows)


def peak_rates(figures: Any, loads: Loads) -> list[str]:
    runs, columns = (figures["service"], figures["peaks"]), [RATE, "servers' CPU per job, µs", "clients' CPU per job, µs"]
    rates = {load: {system: cells[RATE] for system, cells in systems.items()} for load, systems in loads.items()}
    blocks = [section("Peak rates", *runs), chart("rates", "Peak rates of moso and other queues", rates)]
    for load, systems in loads.items():
        blocks.append(table([load, *columns], ([system, *(spread(cells[c]) for c in columns)] for system, cells in systems.items())))
    counts = [name for name in next(iter(loads.values()))[MOSO] if name.endswith("per job")]
    rows = ([name[0].upper() + name[1:], *(spread(systems[MOSO][name]) for systems in loads.values())] for name in counts)
    blocks.append(table(["moso's counts", *loads], rows))
    versions = dict(pair for run in runs for pair in run["reports"][0]["versions"])
    return [*blocks, table(["System", "Version"], versions.items())]


def latency(run: Any) -> list[str]:
    steps = {"submit": "Acknowledged", "dispatch": "Leased", "whole": "Ended"}
    rows = [[name, *(spread(r["latency_ms"][step][p] for r in run["reports"]) for p in ("p50", "p99"))] for step, name in steps.items()]
    return [section("Latency", run), table(["Time until a job is", "Median, ms", "99th percentile, ms"], rows)]


def running(run: Any) -> list[str]:
    reports = run["reports"]
    costs = {"bytes_per_running_job": "Memory per job on each node, bytes", "heartbeat_cpu_cores": "Cores for heartbeats"}
    effects = {"no_lease_worst_s": "Pause of a queue, s", "leases_live_s": "All leases confirmed, s", "leases_lost": "Leases lost"}
    held = [[name, spread(r[key] for r in reports)] for key, name in costs.items()]
    killed = [[name, *(spread(r["failovers"][fault][key] for r in reports) for fault in (0, 1))] for key, name in effects.items()]
    tables = table(["While jobs run", "Cost"], held), table(["After killing", "The leader of its home", "All nodes"], killed)
    return [section("Running jobs and failover", run), *tables]


def scaling(run: Any) -> list[str]:
    sizes = {f"moso, {series['nodes']} nodes": series["rounds"] for series in run["reports"][0]}
    rates = {size: [trial["jobs_per_s"] for trial in trials] for size, trials in sizes.items()}
    smallest = next(iter(rates.values()))
    rows = [[size, spread(ratios(rates[size], smallest)), ", ".join(sorted({f"`{t['limit']}`" for t in sizes[size]}))] for size in sizes]
    return [
        section("More nodes", run),
        "Each node has [the same small part of a core](method.md#scaling), so only the ratios are meaningful.",
        table(["Cluster", "Relative rate", "Limited by"], rows),
        chart("nodes", "Highest rate by number of nodes", {"Batches of 100": rates}),
    ]


def course(name: str, readings: Any) -> str:
    """Draws how a soak went, with its incidents and restarts shaded."""
    # The last interval may be too short for a rate.
    intervals = list(pairwise(readings[:-1]))
    ended = [to["ended"] - start["ended"] for start, to in intervals]
    lines = {
        "Ended jobs/s": [jobs / (to["seconds"] - start["seconds"]) for jobs, (start, to) in zip(ended, intervals, strict=True)],
        "Waiting jobs": [to["waiting"] for _, to in intervals],
        "Memory of all nodes, MiB": [to["memory_bytes"] / 2**20 for _, to in intervals],
    }
    figure = Figure(figsize=(7.5, 4.2), layout="constrained")
    for axes, (heading, values) in zip(figure.subplots(len(lines), sharex=True, squeeze=False).flat, lines.items(), strict=True):
        axes.plot([to["seconds"] / 60 for _, to in intervals], values, color="#3b8a4e")
        for start, to in intervals:
            if to["has_incident"]:
                axes.axvspan(start["seconds"] / 60, to["seconds"] / 60, color="#e3e6e9", linewidth=0)
        axes.set_title(heading, loc="left", fontsize=10)
        axes.set_ylim(bottom=0)
        axes.yaxis.set_major_formatter("{x:,.0f}")
        axes.spines[["top", "right"]].set_visible(False)
    figure.supxlabel("Minutes; incidents and killed nodes are shaded", fontsize=9)
    return save(figure, f"proof-{name}", f"The course of the {name} run")


def proofs() -> list[str]:
    """Lists all runs of each step on the commit of its latest run."""
    runs = [json.loads(line) for line in (HERE / "proofs.jsonl").read_text().splitlines()]
    latest = {run["name"]: run for run in runs}
    listed = [run for name in RUNS for run in runs if run["name"] == name and run["commit"] == latest[name]["commit"]]
    rows, machines = [], list(dict.fromkeys(run["machine"] for run in listed))
    for run in listed:
        verdict = "Passed" if run["passed"] else "**Failed**"
        if run is latest[run["name"]]:
            verdict = f"[{verdict}](../results/proof-{run['name']}.json)"
        setup = [f"`{run['arguments']}`", f"`{run['commit']}`", str(machines.index(run["machine"]) + 1), str(run["minutes"])]
        rows.append([*setup, f"{verdict}. " + " ".join(run["finding"].replace("|", "/").split())])
    introduction = (
        "[`bench/prove`](method.md#long-runs) made these runs with the packaged programs, as an ordinary user. The table has every\n"
        "attempt on these commits, and links to the report of the last one."
    )
    if any("OLD" in run["arguments"].split() for run in listed):
        introduction += " `OLD` is the node of `34c29726`."
    readings = json.loads((HERE / "proof-service.json").read_text())["report"].get("readings")
    attempts = table(["Arguments of `moso-bench`", "Commit", "Machine", "Minutes", "Result"], rows)
    legend = "\n".join(f"{number}. {machine}" for number, machine in enumerate(machines, 1))
    return ["## Long runs", introduction, attempts, "The machines were:", legend, *([course("service", readings)] if readings else [])]


def main() -> None:
    figures = json.loads((HERE / "figures.json").read_text())
    loads = compared_loads(figures)
    introduction = (
        "`bench/publish` generated this page from one run of {minutes} minutes on {date}. It measured a release build of commit\n"
        "`{commit}` ({compiler}). Servers and clients shared one machine: {machine}.\n\n"
        "Each figure is the median of three rounds, followed by their range. [Method](method.md) explains how the systems differ."
    ).format(**figures)
    blocks = ["# Benchmark results", introduction, *peak_rates(figures, loads), *latency(figures["latency"])]
    blocks += [*running(figures["running"]), *scaling(figures["nodes"]), *proofs()]
    readme = HERE.parents[1] / "README.md"
    text, found = re.subn(r"(?m)^\| Load \|.*\n(\|.*\n)+", headline(loads) + "\n", readme.read_text())
    if found != 1:
        raise SystemExit(f"README.md has {found} tables whose first column is Load, but must have one")
    readme.write_text(text)
    (HERE.parent / "docs/results.md").write_text("\n\n".join(blocks) + "\n")


if __name__ == "__main__":
    main()
