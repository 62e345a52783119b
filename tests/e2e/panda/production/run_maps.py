"""Runs the maps in maps/ and panda-client's example task, with the real client, a real Rucio and a stand-in pilot.

usage: run_maps.py PROGRAMS PANDA     with the Python of `tests/suite/need rucio`
"""

import json
import subprocess
import tempfile
from pathlib import Path

import campaign
import sources
from grid import HERE, SITES, Grid, Json, running, wait_for

# The program of the example task. It writes its arguments to its output.
EXECUTABLE = """#!/bin/sh
for argument; do
    case $argument in outputEVNTFile=*) echo "$@" > "${argument#*=}" ;; esac
done
"""


class StandIn:
    """Runs jobs as ATLAS's pilot does, but without its pauses, its software setup and its containers.

    The first job of each program fails after it has stored its outputs, so every step has a retry.
    """

    def __init__(self, grid: Grid) -> None:
        self.grid = grid
        self.failed: set[str] = set()
        self.software = grid.directory / "software"
        self.software.mkdir()
        for name in campaign.PROGRAMS:
            self.install(name, (HERE / "transform.py").read_text())
        self.install("executable", EXECUTABLE)

    def install(self, name: str, text: str) -> None:
        (self.software / name).write_text(text)
        (self.software / name).chmod(0o755)

    def call(self, site: str, name: str, **body: object) -> Json:
        url = f"{self.grid.urls[1 + SITES.index(site)]}/api/v1/pilot/{name}"
        return self.grid.request(url, self.grid.pilot_tokens[site], {"site_name": f"Q_{site}", "node": site, **body}).json()

    def complete(self, tasks: list[int], label: str) -> None:
        def work() -> bool:
            for site in SITES:
                reply = self.call(site, "acquire_jobs", prod_source_label=label, n_jobs=2)
                for job in reply["data"]["jobs"] if reply["success"] else []:
                    self.run(site, job, Path(tempfile.mkdtemp(dir=self.grid.directory)))
            return all(self.grid.is_done(task) for task in tasks)

        wait_for(f"the tasks {tasks} are done", work, 600)

    def run(self, site: str, job: Json, directory: Path) -> None:
        print(site, job["PandaID"], job["transformation"], job["jobPars"], flush=True)
        self.stage_in(job, directory)
        self.execute(job, directory)
        # The outputs of these tasks have the same scope as their logs.
        outputs = zip(job["outFiles"].split(","), job["ddmEndPointOut"].split(","), strict=True)
        stored = {name: self.grid.store(rse, job["scopeLog"], name, (directory / name).read_bytes()) for name, rse in outputs}
        result: Json = {"job_status": "finished", "job_output_report": json.dumps(stored)}
        if (report := directory / "jobReport.json").exists():
            result["meta_data"] = report.read_text()
        if job["transformation"] not in self.failed:
            self.failed.add(job["transformation"])
            result |= {"job_status": "failed", "pilot_error_code": 1137}
        result |= {"job_id": job["PandaID"], "attempt_nr": job["attemptNr"]}
        wait_for("the job's end is accepted", lambda: self.call(site, "update_job", **result)["success"])

    def stage_in(self, job: Json, directory: Path) -> None:
        for scope, name in zip(job["scopeIn"].split(","), job["inFiles"].split(","), strict=True):
            if name:
                (directory / name).symlink_to(self.grid.paths(scope, name)[name])
        for entry in filter(None, job.get("writeToFile", "").split("^")):
            name, files = entry.split(":")
            (directory / name).write_text(files.replace(",", "\n"))

    def execute(self, job: Json, directory: Path) -> None:
        program = job["transformation"]
        command = f"{program} {job['jobPars']}"
        if "containerOptions" in job:
            before, after = (f"{job[step]['command']} {job[step]['args']}" for step in ("preprocess", "postprocess"))
            command = f"{before} && {job['containerOptions']['containerExec']} && {after}"
        if program.startswith(tuple(self.grid.urls)):
            self.install("wrapper", self.grid.request(program, self.grid.user_token).text)
            command = command.replace(program, "wrapper")
        log, env = directory / job["logFile"], {"PATH": f"{self.software}:{self.grid.env['PATH']}"}
        with log.open("w") as file:
            run = subprocess.run(["bash", "-c", command], cwd=directory, env=env, stdout=file, stderr=file, check=False)
        assert run.returncode == 0, f"{command}\n{log.read_text()}"


def example_task(grid: Grid, pilot: StandIn) -> None:
    params = json.loads(grid.client("import json, pandaclient.example_task as task; print(json.dumps(task.taskParamMap))"))
    pilot.complete([grid.submit(params | {"site": "Q_CERN"})], "test")
    dataset = params["jobParameters"][2]["dataset"]
    outputs = sorted(grid.paths("panda", dataset).items())
    assert len(outputs) == 3, outputs
    for number, (name, path) in enumerate(outputs, 1):
        assert name.startswith(f"{dataset}.00100{number}.root"), name
        arguments = path.read_text()
        assert arguments == f"-i ['file{number}'] ecmEnergy=8000 runNumber=12345 outputEVNTFile={name} aaaa\n", arguments


def epic(grid: Grid, pilot: StandIn) -> None:
    text = (HERE / "maps/epic.json").read_text().replace("https://panda.example", grid.urls[0])
    pilot.complete([grid.submit(json.loads(text))], "test")
    logs = grid.paths("group.EIC", "group.EIC.toy_log").values()
    chunks = {line for log in logs for line in log.read_text().splitlines() if line.startswith("chunk")}
    assert chunks == {"chunk 501", "chunk 502", "chunk 503"}, chunks


def manual(grid: Grid, pilot: StandIn) -> None:
    page = (HERE.parents[3] / "node/panda/docs/production.md").read_text()
    task = int(grid.client(page.split("```python\n")[1].split("```")[0]))
    pilot.complete([task], "managed")
    files = grid.paths("mc", "mc.sample.EVNT").values()
    numbers = sorted(json.loads(line)["number"] for file in files for line in file.read_text().splitlines())
    assert numbers == list(range(1, 301)), numbers


def main() -> None:
    with running(shards=4) as grid:
        grid.moso("queue", "set", "Q_BNL", "container_type=apptainer:pilot")
        pilot = StandIn(grid)
        example_task(grid, pilot)
        epic(grid, pilot)
        pilot.complete(campaign.submit(grid), "managed")
        campaign.check(grid)
        manual(grid, pilot)
        sources.check(grid)


if __name__ == "__main__":
    main()
