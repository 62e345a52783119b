"""Tasks whose input arrives after their submission, and sites that change, with calls in place of pilots."""

import json
import subprocess
from functools import partial
from pathlib import Path
from typing import Any

from grid import Grid, Json, wait_for


class Task:
    id: int

    def __init__(self, grid: Grid, name: str, reads: str = "", parent: "Task | None" = None, **more: object) -> None:
        items = [{"param_type": "input", "value": f"${{IN{n or ''}/L}}", "dataset": dataset} for n, dataset in enumerate(reads.split())]
        items.append({"param_type": "output", "value": f"{name}._${{SN}}", "dataset": f"mc.{name}"})
        params = {"taskName": name, "site": "Q_CERN", "transPath": "run", "jobParameters": items, **more}
        self.grid = grid
        reply = self.call("task/submit", task_parameters=params, parent_tid=parent and parent.id)
        self.id, self.message = reply["success"] and reply["data"], reply["message"]

    def call(self, name: str, **body: object) -> Json:
        token = self.grid.pilot_tokens["CERN"] if name.startswith("pilot") else self.grid.user_token
        return self.grid.request(f"{self.grid.urls[0]}/api/v1/{name}", token, body).json()

    def info(self) -> Json:
        assert self.id, self.message
        return self.call(f"task/get_detailed_info?task_id={self.id}")["data"]

    def ask(self) -> Any:
        assert self.id, self.message
        return self.call("pilot/acquire_jobs", site_name="Q_CERN", prod_source_label="user", task_id=self.id)["data"]

    def run(self, jobs: int, **report: object) -> list[str]:
        """Finishes so many jobs, and returns the input files of each."""
        inputs = []
        for _ in range(jobs):
            (job,) = wait_for(f"task {self.id} has a job", self.ask)["jobs"]
            name = job["outFiles"]
            report |= {"job_output_report": json.dumps({name: self.grid.store("CERN", "mc", name, f"{name}\n".encode())})}
            self.call("pilot/update_job", job_id=job["PandaID"], attempt_nr=job["attemptNr"], job_status="finished", **report)
            inputs.append(job["inFiles"])
        return inputs

    def reaches(self, status: str, note: str = "") -> None:
        def is_there() -> bool:
            info = self.info()
            return info["status"] == status and note in (info["errorDialog"] or "")

        wait_for(f"task {self.id} is {status} with the note {note!r}", is_there)


def children_of_a_killed_parent(grid: Grid) -> Task:
    grid.rucio.add_dataset("mc", "mc.parent")
    grid.rucio.add_container("mc", "mc.collection")
    grid.rucio.attach_dids("mc", "mc.collection", [{"scope": "mc", "name": "mc.parent"}])
    parent = Task(grid, "parent", nJobs=3)
    assert "also writes" in Task(grid, "parent", nJobs=1).message
    children = [Task(grid, "early", "mc.parent", parent, noWaitParent=True), Task(grid, "waiting", "mc.collection", parent)]
    parent.run(1)
    parent.call("task/kill", task_id=parent.id)
    parent.reaches("aborted")
    children.append(Task(grid, "late", "mc.parent", parent, noWaitParent=True))
    for child in children:
        assert child.run(1) == ["parent._000001"]
    for child in children:
        child.reaches("finished", "did not succeed")
    parent.call("task/retry", task_id=parent.id)
    parent.run(2)
    for child in children:
        assert sorted(child.run(2)) == ["parent._000002", "parent._000003"]
    for child in children:
        child.reaches("done")
    return parent


def native_reader(grid: Grid, parent: Task) -> None:
    grid.moso("queue", "create", "native")
    env = grid.env | {"RUCIO_CONFIG": grid.env["MOSO_NODE_RUCIO"]}
    grid.start([grid.programs / "moso", "worker", "--queue", "native"], env=env)
    options = ["--queue", "native", "--wait", "--input", f"task:{parent.id}", "--stdout", "read/{index}.txt"]
    subprocess.run([grid.programs / "moso", "submit", *options, "--", "cat", "{input}"], env=env, check=True, timeout=180)
    assert sorted(file.read_text() for file in Path("read").glob("*.txt")) == [f"parent._00000{n}\n" for n in (1, 2, 3)]


def open_dataset(grid: Grid) -> None:
    grid.add_dataset("mc.open", 3)
    task = Task(grid, "stream", "mc.open", runUntilClosed=True, nFilesPerJob=2)
    assert task.run(1) == ["mc.open._0,mc.open._1"]
    task.reaches("running", "until its input datasets are closed")
    grid.add_dataset("mc.more", 2)
    grid.rucio.attach_dids("mc", "mc.open", [{"scope": "mc", "name": f"mc.more._{n}"} for n in (0, 1)])
    grid.rucio.close("mc", "mc.open")
    assert task.run(2) == ["mc.open._2,mc.more._0", "mc.more._1"]
    task.reaches("done")


def changing_site(grid: Grid) -> None:
    """The task also needs a dataset that does not exist yet, and its scouts use too much memory."""
    parent = Task(grid, "first", nJobs=1)
    grid.moso("queue", "set", "Q_CERN", "catchall=excluded_processing=deriv")
    grid.moso("queue", "drain", "Q_CERN")
    task = Task(grid, "derived", "mc.missing", parent, processingType="deriv")
    parent.run(1)
    task.reaches("pending", "is draining")
    grid.moso("queue", "set", "Q_CERN", "state=online")
    task.reaches("failed", "mc.missing")
    grid.add_dataset("mc.missing", 12)
    assert task.call("task/retry", task_id=task.id)["success"]
    task.reaches("scouting")
    assert not task.ask()
    assert "excluded_processing" in json.dumps(grid.moso("explain", task.id + 1))
    grid.moso("queue", "set", "Q_CERN", "catchall=allowed_processing=deriv")
    task.run(5, max_pss=12_000_000)
    task.reaches("paused", "MiB of memory")
    assert task.call("task/retry", task_id=task.id)["success"]
    task.run(7)
    task.reaches("done")
    grid.moso("queue", "set", "Q_CERN", "catchall=")


def paired_inputs_grow(grid: Grid) -> None:
    for name in ("left", "right", "left2", "right2"):
        grid.add_dataset(f"mc.{name}", 1)
    task = Task(grid, "pairs", "mc.left mc.right", reuseSecOnDemand=True)
    task.run(1)
    for name in ("left", "right"):
        grid.rucio.attach_dids("mc", f"mc.{name}", [{"scope": "mc", "name": f"mc.{name}2._0"}])
    task.call("task/reload_input", task_id=task.id)
    assert task.run(1) == ["mc.left2._0,mc.right2._0"]


def names_taken_after_a_kill(grid: Grid) -> None:
    killed = Task(grid, "contested", nJobs=1)
    child = Task(grid, "patient", "mc.contested", killed, noWaitParent=True, runUntilClosed=True)
    killed.call("task/kill", task_id=killed.id)
    child.reaches("failed")
    other = Task(grid, "contested", nJobs=1)
    assert "also writes" in killed.call("task/retry", task_id=killed.id)["message"]
    other.run(1)
    other.reaches("done")
    assert "another task has written" in killed.call("task/retry", task_id=killed.id)["message"]


def closed_storages(grid: Grid) -> None:
    other = Task(grid, "near", nJobs=1)
    other.run(1)
    task = Task(grid, "far", nJobs=1, destination="BNL")

    def explains(cause: str) -> bool:
        other.ask()
        return cause in json.dumps(grid.moso("explain", task.id + 1))

    for storage, right, cause in [("BNL", "write", "destination BNL is closed"), ("CERN", "read", "closed for reading")]:
        grid.rucio.update_rse(storage, {f"availability_{right}": False})
        wait_for(cause, partial(explains, cause))
        assert not task.ask()
    grid.rucio.update_rse("BNL", {"availability_write": True})
    grid.rucio.update_rse("CERN", {"availability_read": True})
    (job,) = wait_for("the job is handed out", task.ask)["jobs"]
    assert job["ddmEndPointOut"] == "BNL"
    task.call("task/kill", task_id=task.id)


def check(grid: Grid) -> None:
    native_reader(grid, children_of_a_killed_parent(grid))
    open_dataset(grid)
    paired_inputs_grow(grid)
    names_taken_after_a_kill(grid)
    changing_site(grid)
    closed_storages(grid)
