"""Half-finished PanDA tasks, and a pilot. `tests/e2e/cluster/released/killed/pilot.rs` must behave like this one."""

import json
import re
from typing import Any

from cluster import Cluster, eventually

ENDED = ("done", "finished", "failed", "aborted", "broken")
NUMBERS = "-p seed=${RNDMSEED},first=${FIRSTEVENT},skip=${SKIPEVENTS},events=${MAXEVENTS}"


def constant(value: str) -> Any:
    return {"type": "constant", "value": value}


def reads(dataset: str, files: int, template: str = "${IN/T}") -> Any:
    item: Any = {"type": "template", "param_type": "input", "value": f"-i {template}", "dataset": dataset}
    return item | ({"files": [{"lfn": f"in.{number}"} for number in range(files)]} if files else {})


def parameters(name: str, items: list[Any], **more: Any) -> Any:
    """Each task has a queue of its own, with the task's name."""
    output = {"type": "template", "param_type": "output", "value": f"{name}.${{SN}}.root", "dataset": f"user.ann.{name}/"}
    log = {"type": "template", "param_type": "log", "value": f"{name}.${{SN}}.log.tgz", "dataset": f"user.ann.{name}.log/"}
    task = {"taskName": f"user.ann.{name}/", "uniqueTaskName": True, "userName": "ann", "prodSourceLabel": "user"}
    return task | {"site": name, "log": log, "jobParameters": [*items, output]} | more


def upload(cluster: Cluster, name: str) -> str:
    body = f'--b\r\nContent-Disposition: form-data; name="file"; filename="{name}"\r\n\r\ncontent of {name}\r\n--b--\r\n'
    path = "/api/v1/file_server/upload_cache_file"
    reply = cluster.request(path, body.encode(), content_type="multipart/form-data; boundary=b")
    assert json.loads(reply)["success"], reply
    return name


def acquire(cluster: Cluster, queue: str) -> Any:
    return cluster.panda("pilot/acquire_jobs", {"site_name": queue, "prod_source_label": "user"})["jobs"][0]


def update(cluster: Cluster, job: Any, **report: Any) -> None:
    reply = cluster.panda("pilot/update_job", {"job_id": job["PandaID"], "attempt_nr": job["attemptNr"]} | report)
    assert reply["command"] == "NULL", reply


def finish(cluster: Cluster, job: Any) -> Any:
    """Runs a job. Returns its specification without what differs between runs, and with the uploads that it read."""
    arguments, build_key = job["jobPars"], re.search(r"--key=(\S+)", job["jobPars"])
    uploads = [word.split("/")[-1] for word in arguments.split() if word.endswith((".tar.gz", ".lib.tgz"))]
    if build_key:
        cluster.request(f"/cache/{uploads.pop()}", b"library", "PUT", authorization=f"Bearer {build_key[1]}")
    read = [cluster.request(f"/cache/{name}") for name in uploads]
    files = {name: {"guid": name, "fsize": 7, "adler32": "0a0b0c0d", "nentries": 10} for name in job["outFiles"].split(",")}
    update(cluster, job, job_status="finished", job_output_report=json.dumps(files))
    text = json.dumps(job | {"read": read}).replace(cluster.address("panda"), "ADDRESS")
    return json.loads(text.replace(build_key[1], "KEY") if build_key else text)


def begin(cluster: Cluster, params: Any, steps: str = "", parent: Any = None, **notes: Any) -> Any:
    """Submits a task. For each of the `steps`, a pilot gets a job, and finishes (+), fails (-) or holds (?) it."""
    queue = params["site"]
    cluster.moso("queue", "create", queue, "lease_ttl_ms=3h", "heartbeat_ms=30m")
    call = {"task_parameters": params} | ({"parent_tid": parent["id"]} if parent else {})
    eventually(f"the node knows {queue}", lambda: cluster.request(f"/cache/schedconfig/{queue}.all.json"))
    task = {"id": cluster.panda("task/submit", call), "queue": queue, "old_upload": False, "held": [], "calls": []} | notes
    for step in steps:
        job = eventually(f"a job of {queue}", lambda: acquire(cluster, queue))
        if step == "+":
            finish(cluster, job)
        elif step == "-":
            update(cluster, job, job_status="failed", pilot_error_code=1305)
        else:
            update(cluster, job, job_status="running")
            task["held"].append({key: job[key] for key in ("PandaID", "attemptNr", "jobPars", "outFiles")})
    return task


def begin_all(cluster: Cluster, level: int) -> list[Any]:
    if level < 2:
        return []
    old_upload = level < 8
    events = {"noInput": True, "nEvents": 50, "nEventsPerJob": 10}
    parent = begin(cluster, parameters(f"events{level}", [constant(NUMBERS)], **events), "+?-")
    sandbox = constant(f"-a {upload(cluster, f'jobO.{level}.tar.gz')}")
    # Version 0.1 does not know the modifier `/T`.
    inputs = reads("user.ann.in", 7, "${IN/T}" if level >= 7 else "${IN}")
    params = parameters(f"files{level}", [inputs, sandbox], nFilesPerJob=2)
    tasks = [parent, begin(cluster, params, "+", old_upload=old_upload)]

    retried = begin(cluster, parameters(f"retried{level}", [constant(NUMBERS)], **events, maxAttempt=1, maxFailure=1), "+-++-")
    retried["calls"] = [["task/retry", {"task_id": retried["id"]}]]
    eventually("the task ends", lambda: status(cluster, retried) in ENDED)
    tasks.append(retried)
    if level >= 7:
        merge = {"mergeOutput": True, "nFilesPerMergeJob": 2, "mergeSpec": {"jobParameters": "-r . ${TRN_OUTPUT:OUTPUT}"}}
        for name, steps in (("unmerged", "+?"), ("merging", "++++")):
            tasks.append(begin(cluster, parameters(f"{name}{level}", [reads("user.ann.in", 6)], nFilesPerJob=2, **merge), steps))
        for name, steps in (("unbuilt", ""), ("built", "++")):
            sources = upload(cluster, f"sources.{name}{level}.tar.gz")
            build = {"archiveName": sources, "prodSourceLabel": "panda", "jobParameters": "-i ${IN} -o ${OUT}"}
            params = parameters(f"{name}{level}", [constant("-l ${LIB}")], noInput=True, nJobs=2, buildSpec=build)
            tasks.append(begin(cluster, params, steps, old_upload=old_upload))
        tasks.append(begin(cluster, parameters(f"waiting{level}", [reads("user.ann.in", 2)], nFilesPerJob=1), parent=parent))
    if level >= 8:
        seed = constant("-p seed=${RNDMSEED}")
        items = [reads(f"user.ann.events{level}/", 0), seed]
        tasks.append(begin(cluster, parameters(f"child{level}", items, nFilesPerJob=1, noWaitParent=True), "+", parent))
        few, more = (parameters(f"extended{level}", [reads("user.ann.in", n), seed], nFilesPerJob=2) for n in (3, 6))
        tasks.append(begin(cluster, few, "+", calls=[["task/submit", {"task_parameters": more}]]))
    return tasks


def status(cluster: Cluster, task: Any) -> str:
    return str(cluster.panda(f"task/get_status?task_id={task['id']}"))


def complete(cluster: Cluster, task: Any) -> None:
    """Takes a task to its end, and adds its remaining jobs and its final status."""
    for call, body in task["calls"]:
        cluster.panda(call, body)
    for job in task["held"]:
        finish(cluster, job)
    jobs = []

    def has_ended() -> bool:
        while status(cluster, task) not in ENDED:
            jobs.append(finish(cluster, acquire(cluster, task["queue"])))
        return True

    eventually(f"the task in {task['queue']} ends", has_ended)
    for job in jobs:
        # `nSent` counts the node's replies, and the IDs of jobs that a call adds depend on the cluster's other work.
        for key in ("nSent", "PandaID") if task["calls"] else ("nSent",):
            job.pop(key, None)
    task |= {"status": status(cluster, task), "jobs": jobs}
