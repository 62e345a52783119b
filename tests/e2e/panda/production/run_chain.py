"""Runs the campaign with real pilots while a site fails and the cluster is disturbed. Start it with `tests/chain`."""

import itertools
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import campaign
from grid import HERE, SITES, Grid, running, wait_for
from real_pilot import Pilot

# More pilots would only compete for the cores of a small machine.
PILOTS_MAX = 4
# A task's ID has the number of its shard above these bits.
SHARD_SHIFT = 40
LEASED = ("sent", "starting", "running")


class Software(BaseHTTPRequestHandler):
    """Serves the toy program under any name."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write((HERE / "transform.py").read_bytes())

    def log_message(self, *_: object) -> None:
        pass


def serve_software() -> str:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Software)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def for_generic_pilot(text: str, software: str) -> str:
    """Adapts a map to a pilot without ATLAS's plugin, which downloads its program and writes no lists of inputs."""
    return re.sub(r"\w+_tf\.py", rf"{software}/\g<0>", text).replace("@${IN/F}", "${IN/L}")


def take_over_nodes(grid: Grid) -> "dict[int, subprocess.Popen[str]]":
    """Restarts the nodes without `moso up`, which would stop all of them when one dies."""
    grid.up.terminate()
    grid.up.wait()
    nodes = {node: start_node(grid, node) for node in (1, 2, 3)}
    grid.wait_until_ready()
    return nodes


def start_node(grid: Grid, node: int) -> "subprocess.Popen[str]":
    with open(f"cluster/node-{node}.log", "a") as log:
        return grid.start([grid.programs / "moso-node", "--config", f"cluster/node-{node}.toml"], stdout=log, stderr=log)


def restore(grid: Grid, nodes: "dict[int, subprocess.Popen[str]]") -> None:
    for process in nodes.values():
        process.kill()
        process.wait()
    for node in nodes:
        Path(f"cluster/node-{node}").rename(f"lost-{node}")
        command = ["restore", "--backup", "backup", "--config", f"cluster/node-{node}.toml"]
        subprocess.run([grid.programs / "moso-node", *command], env=grid.env, check=True)
    nodes |= {node: start_node(grid, node) for node in nodes}
    grid.wait_until_ready()


def upgrade(grid: Grid, nodes: "dict[int, subprocess.Popen[str]]", programs: Path) -> None:
    grid.programs = programs
    for process in nodes.values():
        process.terminate()
    for process in nodes.values():
        process.wait()
    nodes |= {node: start_node(grid, node) for node in nodes}
    grid.wait_until_ready()


def say(text: str) -> None:
    print(time.strftime("%X"), text, flush=True)


class Factory:
    """Starts a pilot at CERN for each job that waits there, as Harvester would."""

    def __init__(self, grid: Grid, tasks: list[int], software: str) -> None:
        self.grid, self.tasks, self.software = grid, tasks, software
        self.urls = itertools.cycle(grid.urls)
        self.pilots: list[Pilot] = []

    def counts(self, task: int) -> Counter[str]:
        # The task's own counts leave out its merge jobs.
        return Counter(job["state"] for job in self.grid.moso("jobs", "--task", task))

    def supply(self) -> None:
        for pilot in [pilot for pilot in self.pilots if pilot.is_spent()]:
            pilot.process.kill()
            self.pilots.remove(pilot)
        waiting = sum(self.counts(task)["activated"] for task in self.tasks)
        starting = sum(not pilot.said("received job") for pilot in self.pilots)
        for _ in range(min(waiting - starting, PILOTS_MAX - len(self.pilots))):
            self.pilots.append(Pilot(self.grid, "CERN", next(self.urls), self.software))

    def run_until(self, what: str, condition: Callable[[], object]) -> None:
        def step() -> object:
            time.sleep(2)
            self.supply()
            return condition()

        wait_for(what, step, 600)
        say(what)


def main() -> None:
    fault = sys.argv[3]
    with running(shards=64) as grid:
        nodes, software = take_over_nodes(grid), serve_software()
        # Each pilot takes only one job, so that it can be stopped as soon as that job has ended.
        for site in SITES:
            grid.moso("queue", "set", f"Q_{site}", "timefloor=0")
        # By default, a lost pilot's job is retried after three hours.
        grid.moso("queue", "set", "Q_BNL", "lease_ttl_ms=150000")
        if fault == "restore":
            grid.moso("queue", "set", "Q_CERN", "lease_ttl_ms=240000")
        # The storages are directories, and the pilot reads file: URLs only from storages that count as local.
        grid.moso("queue", "set", "Q_CERN", "astorages=CERN", "astorages.read_lan=CERN,BNL", "astorages.pr=CERN,BNL")
        tasks = campaign.submit(grid, lambda text: for_generic_pilot(text, software))
        generation, simulation = tasks[:2]
        victim = next(shard["leader"] for shard in grid.moso("cluster")["shards"] if shard["shard"] == simulation >> SHARD_SHIFT)
        # There is no load balancer, so pilots use only the nodes that will survive.
        if fault == "kill":
            del grid.urls[victim - 1]
        factory = Factory(grid, tasks, software)

        healthy, crashing, hanging = (Pilot(grid, "BNL", grid.urls[0], software, flaw) for flaw in ("", "crash", "hang"))
        wait_for("BNL has three jobs", lambda: all(pilot.said("received job") for pilot in (healthy, crashing, hanging)))
        factory.run_until("BNL has finished a job", healthy.is_spent)
        factory.run_until("a job hangs at BNL", lambda: any(hanging.directory.rglob("EVNT.*")))
        for pilot in (healthy, hanging):
            pilot.process.kill()
        say("BNL has lost its pilots, except for one whose job crashes")

        factory.run_until("a pilot has a simulation job", lambda: any(map(factory.counts(simulation).get, LEASED)))
        if fault == "kill":
            nodes[victim].kill()
            say(f"killed node {victim}, which led the simulation's shard")
        elif fault == "upgrade":
            upgrade(grid, nodes, Path(sys.argv[4]))
            say("upgraded all nodes")
        factory.run_until("BNL has reported the crash", crashing.is_spent)
        crashing.process.kill()
        if fault == "restore":
            grid.moso("backup", "create", grid.directory / "backup")
            before = factory.counts(simulation)["finished"]
            factory.run_until("the simulation has gone on", lambda: factory.counts(simulation)["finished"] > before)
            while factory.pilots:
                factory.pilots.pop().process.kill()
            restore(grid, nodes)
            say("restored the backup")

        for step, task in zip(campaign.STEPS, tasks, strict=True):
            factory.run_until(f"the {step} is done", partial(grid.is_done, task))
        jobs = [grid.moso("job", generation + number) for number in range(1, 7)]
        assert sum(job["attempt"] > 1 for job in jobs) >= 2, f"the failure of BNL caused no retries: {jobs}"
        say(f"generation jobs by queue and attempt: {[(job['queue'], job['attempt']) for job in jobs]}")
        campaign.check(grid)


if __name__ == "__main__":
    main()
