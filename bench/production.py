"""Measures what a PanDA generation task of a million jobs costs, beside an array of the same size.

usage: python3 bench/production.py PROGRAMS [PROGRAMS ...]     each directory has a build of moso; the builds take turns

Every measurement starts a new node without TLS, so that the cost of TLS does not hide a difference. The task uses only
parameters that older builds accept too.
"""

import http.client
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

JOBS = 1_000_000
PILOT_JOBS = 3_000
ROUNDS = 5
# How long a node may take to finish background work and to publish its figures.
SETTLE_S = 2


def generation(jobs: int) -> dict[str, Any]:
    def template(kind: str, value: str, **more: object) -> dict[str, object]:
        return {"type": "template", "param_type": kind, "value": value, **more}

    return {
        "taskName": f"mc.evgen.{jobs}",
        "userName": "producer",
        "prodSourceLabel": "managed",
        "site": "Q",
        "transPath": "Gen_tf.py",
        "noInput": True,
        "skipScout": True,
        "nEvents": 100 * jobs,
        "nEventsPerJob": 100,
        "log": template("log", "log.$JEDITASKID._${SN}.tgz", dataset="mc.evgen.log"),
        "jobParameters": [
            {"type": "constant", "value": "--ecmEnergy=13600"},
            template("number", "--maxEvents=${MAXEVENTS}"),
            template("number", "--firstEvent=${SEQNUMBER/M[(100*(#-1))+1]}"),
            template("pseudo_input", "--randomSeed=${SEQNUMBER}", dataset="seq_number", offset=500),
            template("output", "--outputEVNTFile=EVNT.$JEDITASKID._${SN}.root", dataset="mc.evgen.EVNT"),
        ],
    }


class Node:
    def __init__(self, program: Path, env: dict[str, str], address: str) -> None:
        self.program, self.env = program, env
        self.connection = http.client.HTTPConnection(address)

    def moso(self, *args: str) -> Any:
        return json.loads(subprocess.check_output([self.program, "--json", *args], env=self.env, stderr=subprocess.DEVNULL))

    def call(self, name: str, **body: object) -> Any:
        self.connection.request("POST", f"/api/v1/{name}", json.dumps(body).encode(), {"Content-Type": "application/json"})
        reply = json.load(self.connection.getresponse())
        if not reply["success"]:
            sys.exit(f"{name} failed: {reply['message']}")
        return reply["data"]

    def submit(self, kind: str, jobs: int) -> None:
        if kind == "array":
            self.moso("submit", "--queue", "Q", "--count", str(jobs), "--", "true")
        else:
            self.call("task/submit", task_parameters=generation(jobs))

    def usage(self) -> dict[str, int]:
        time.sleep(SETTLE_S)
        return self.moso("cluster")["nodes"][0]


@contextmanager
def new_node(program: Path) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as home:
        env = {"PATH": os.environ["PATH"], "HOME": home, "XDG_RUNTIME_DIR": home}
        command = [str(program), "up", "--json", "--insecure", "--nodes", "1", "--shards", "1"]
        with subprocess.Popen(command, env=env, text=True, stdout=subprocess.PIPE) as up:
            try:
                text = ""
                for line in up.stdout or ():
                    text += line
                    if line == "}\n":
                        break
                node = Node(program, env, json.loads(text)["panda"][0])
                node.moso("queue", "create", "Q")
                time.sleep(SETTLE_S)
                yield node
            finally:
                up.terminate()


def measure(node: Node, kind: str) -> Iterator[tuple[str, float]]:
    # The first task pages in program code, which would count as resident memory.
    node.submit(kind, 2)
    before, start = node.usage(), time.monotonic()
    node.submit(kind, JOBS)
    yield "submission, ms", (time.monotonic() - start) * 1000
    after = node.usage()
    yield "memory for jobs, kB", (after["job_bytes"] - before["job_bytes"]) / 1000
    yield "resident memory, kB", (after["rss_bytes"] - before["rss_bytes"]) / 1000
    if kind == "generation":
        for _ in range(PILOT_JOBS):
            (job,) = node.call("pilot/acquire_jobs", site_name="Q", prod_source_label="managed", node="bench")["jobs"]
            for state in ("running", "finished"):
                node.call("pilot/update_job", job_id=job["PandaID"], attempt_nr=job["attemptNr"], job_status=state)
        yield "CPU per pilot call, µs", (node.usage()["cpu_us"] - after["cpu_us"]) / (3 * PILOT_JOBS)


def main() -> None:
    builds = sys.argv[1:] or sys.exit(__doc__)
    results = defaultdict(list)
    for _ in range(ROUNDS):
        for build in builds:
            for kind in ("array", "generation"):
                with new_node(Path(build).absolute() / "moso") as node:
                    for figure, value in measure(node, kind):
                        results[build, kind, figure].append(value)
    for (build, kind, figure), values in results.items():
        print(
            f"{build}  {kind:10}  {figure:22}  median {statistics.median(values):8.1f}  ({min(values):.1f} to {max(values):.1f})"
        )


if __name__ == "__main__":
    main()
