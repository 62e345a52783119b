"""Compares the cost of a job in PanDA tasks with short and with long lists of input files.

usage: python3 bench/file_lists.py PROGRAMS [FILES]     PROGRAMS has moso and moso-node; FILES is 200000

Each size has a node of its own with 20 live tasks. The nodes take turns at handing out and finishing one job of each task.
The cost is all the CPU time that a node uses from the first job to the last, including that of background work.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from itertools import takewhile
from pathlib import Path
from typing import Any

TASKS, SHORT = 20, 50


class Node:
    def __init__(self, stack: ExitStack, programs: Path) -> None:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="moso-file-lists-"))
        env = {"PATH": os.environ["PATH"], "HOME": directory, "XDG_RUNTIME_DIR": directory}
        options = ["--json", "--insecure", "--nodes", "1", "--shards", "64", "--data", f"{directory}/data"]
        up = subprocess.Popen([programs / "moso", "up", *options], env=env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        stack.callback(up.wait)
        stack.callback(up.terminate)
        cluster = json.loads("".join(takewhile(lambda line: line != "}\n", up.stdout or ())) + "}")
        self.url = f"http://{cluster['panda'][0]}/api/v1"
        children = "".join(path.read_text() for path in Path(f"/proc/{up.pid}/task").glob("*/children")).split()
        (self.process,) = (Path("/proc", pid) for pid in children if Path("/proc", pid, "comm").read_text() == "moso-node\n")
        subprocess.run([programs / "moso", "queue", "create", "Q"], env=env, check=True, capture_output=True)
        self.tasks: list[int] = []

    def call(self, name: str, **body: object) -> Any:
        request = urllib.request.Request(f"{self.url}/{name}", json.dumps(body).encode(), {"Content-Type": "application/json"})
        reply = json.load(urllib.request.urlopen(request))
        assert reply["success"], reply
        return reply["data"]

    def cpu_s(self) -> float:
        return sum(map(int, (self.process / "stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self) -> int:
        return int((self.process / "status").read_text().split("VmHWM:")[1].split()[0]) >> 10

    def submit(self, count: int) -> float:
        """Returns the seconds until the task has its jobs."""
        files = [{"lfn": f"EVNT.{len(self.tasks):02}._{n:06}.root", "fsize": 10**8 + n, "events": 1000} for n in range(count)]
        items = [
            {"param_type": "input", "value": "${IN/L}", "dataset": "mc.in", "files": files},
            {"param_type": "output", "value": "out.$JEDITASKID._${SN}", "dataset": "mc.out"},
        ]
        params = {"taskName": f"task{len(self.tasks)}", "site": "Q", "transPath": "run", "skipScout": True, "jobParameters": items}
        start = time.monotonic()
        self.tasks.append(self.call("task/submit", task_parameters=params))
        return time.monotonic() - start

    def run_round(self) -> None:
        for task in self.tasks:
            (job,) = self.call("pilot/acquire_jobs", site_name="Q", prod_source_label="user", task_id=task)["jobs"]
            report = json.dumps({job["outFiles"]: {"fsize": 5, "adler32": "0123abcd"}})
            self.call("pilot/update_job", job_id=job["PandaID"], attempt_nr=1, job_status="finished", job_output_report=report)


def main() -> None:
    programs, long = Path(sys.argv[1]).absolute(), int(sys.argv[2]) if len(sys.argv) > 2 else 200_000
    for count in (long // 10, long // 2, long):
        with ExitStack() as stack:
            node = Node(stack, programs)
            before = node.peak_mib()
            print(f"accepting {count} files: {node.submit(count):.2f} s, and {node.peak_mib() - before} MiB more at the peak")
    with ExitStack() as stack:
        nodes = {count: Node(stack, programs) for count in (SHORT, long)}
        for count, node in nodes.items():
            for _ in range(TASKS):
                node.submit(count)
        # Writing the lists to their final place belongs to the submissions.
        time.sleep(20)
        start = {count: node.cpu_s() for count, node in nodes.items()}
        for _ in range(SHORT - 1):
            for node in nodes.values():
                node.run_round()
        costs = {count: (node.cpu_s() - start[count]) / TASKS / (SHORT - 1) for count, node in nodes.items()}
        for count, node in nodes.items():
            print(f"{TASKS} tasks of {count} files: {costs[count] * 1e6:.0f} µs of CPU per job, {node.peak_mib()} MiB at the peak")
        print(f"ratio: {costs[long] / costs[SHORT]:.2f}")


if __name__ == "__main__":
    main()
