#!/usr/bin/env python3
"""Records a cluster of a release that is killed under load, its backup, and how that release finishes its work.

tests/docs/formats.md describes the samples, and has the commands that made them.
"""

import argparse
import json
import shutil
import signal
import subprocess
import tarfile
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

import panda
from cluster import ENV, NODES, Cluster, eventually, run
from digests import digests


def submit(cluster: Cluster, queue: str, name: str, options: str = "", script: str = "echo $0", **notes: Any) -> Any:
    reply = cluster.moso("submit", "--queue", queue, "--name", name, *options.split(), "--", "sh", "-c", script, name)
    return {"id": int(reply["task_id"]), "name": name, "old_upload": False, "in_backup": True} | notes


def ended(cluster: Cluster, task: Any) -> None:
    eventually(f"{task['name']} ends", lambda: cluster.moso("task", str(task["id"]))["ended_ms"])


def plain_tasks(cluster: Cluster, level: int) -> list[Any]:
    """Workers run the queue NOW during the recording, and LATER only afterwards."""
    tasks = [
        submit(cluster, "NOW", f"finished{level}", "--array 3"),
        submit(cluster, "NOW", f"failed{level}", "--array 2 --max-attempts 2 --retry-wait 1s", "echo $0; exit 7"),
    ]
    if level >= 5:
        tasks += [submit(cluster, "NOW", f"{name}{level}", f"--notify {name}{level}@example.org") for name in ("told", "deferred")]
    worker = cluster.worker("NOW")
    for task in tasks:
        ended(cluster, task)
    worker.terminate()
    worker.wait()
    waiting = submit(cluster, "LATER", f"waiting{level}", "--array 4")
    tasks += [waiting, submit(cluster, "LATER", f"single{level}")]
    for action in ("kill", "hold"):
        tasks.append(submit(cluster, "LATER", f"{action}{level}", "--array 2"))
        cluster.moso(action, "--task", str(tasks[-1]["id"]))
    if level >= 5:
        eventually("the mail is noted", lambda: cluster.moso("notify", str(tasks[2]["id"]))["notices"][0]["told"])
        options = f"--array 3 --scouts 1 --after {waiting['id']} --notify after{level}@example.org"
        tasks.append(submit(cluster, "LATER", f"after{level}", options))
    return tasks


def sending_tasks(cluster: Cluster, level: int) -> list[Any]:
    if not cluster.has_files:
        return []
    (cluster.folder / "sent.txt").write_text(f"sent at level {level}\n")
    return [submit(cluster, "LATER", f"sends{level}", "--array 2 --send sent.txt", "cat sent.txt", old_upload=level < 8)]


def leave_behind(cluster: Cluster, level: int) -> Any:
    """Kills a leader that has entries which nobody else gets. The other nodes go on, and write others in their place."""
    # The leader logs the end of this task's delay while the others are frozen. The clients wait for their bodies until then.
    due = int(time.time()) + 20
    delayed = submit(cluster, "LATER", "delayed", time.strftime("--not-before %Y-%m-%dT%H:%M:%SZ", time.gmtime(due)))
    arguments = ["submit", "--queue", "LATER", "--body-type", "never", "--body-file", "/dev/stdin"]
    clients = [cluster.spawn("unacknowledged", *cluster.client(), *arguments) for _ in range(6)]
    time.sleep(due - 1 - time.time())
    lagging = cluster.view(1)["shards"][delayed["id"] >> 40]["leader"]
    others = [node for node in NODES if node != lagging]
    for node in others:
        cluster.nodes[node].send_signal(signal.SIGSTOP)
    for client in clients:
        assert client.stdin
        client.stdin.close()
    time.sleep(4)
    for client in clients:
        client.kill()
    cluster.stop(NODES)
    cluster.start(others, level)
    cluster.wait_ready(level)
    return delayed


def kill_under_load(cluster: Cluster) -> list[Any]:
    """Returns the tasks that were acknowledged meanwhile."""
    tasks: list[Any] = []
    command = [*cluster.client(), "submit", "--queue", "LATER", "--name", "load", "--array", "2", "--", "echo", "load"]
    killed = threading.Event()

    def load() -> None:
        while not killed.is_set():
            try:
                reply = subprocess.run(command, cwd="/", env=ENV, capture_output=True, timeout=20, check=True).stdout
            except subprocess.SubprocessError:
                continue
            tasks.append({"id": int(json.loads(reply)["task_id"]), "name": "load", "old_upload": False, "in_backup": False})

    # These jobs take long only on the worker that is killed with the cluster.
    running = submit(cluster, "NOW", "running", "--array 3 --retry-wait 1s", "sleep ${NAP:-0}; echo $0", in_backup=False)
    threads = [threading.Thread(target=load, daemon=True) for _ in range(3)]
    for thread in threads:
        thread.start()
    cluster.worker("NOW", "NAP=60")
    eventually("the worker runs jobs", lambda: cluster.moso("job", str(running["id"] + 1))["state"] != "activated")
    eventually("tasks are acknowledged", lambda: len(tasks) >= 6)
    cluster.stop(cluster.nodes)
    killed.set()
    for thread in threads:
        thread.join()
    return [running, *tasks]


def work(cluster: Cluster, levels: list[int]) -> Any:
    tasks, panda_tasks = [], []
    for level in levels:
        # One node stores its state, and the others must replay their logs across the change of the level.
        cluster.stop(sorted(cluster.nodes)[:1], signal.SIGTERM)
        cluster.stop(cluster.nodes)
        cluster.start(NODES, level)
        cluster.wait_ready(level)
        if level == levels[0]:
            for queue in ("NOW", "LATER"):
                cluster.moso("queue", "create", queue, "lease_ttl_ms=15s", "heartbeat_ms=5s")
        tasks += plain_tasks(cluster, level)
        if level == levels[-1]:
            tasks.append(leave_behind(cluster, level))
        tasks += sending_tasks(cluster, level)
        panda_tasks += panda.begin_all(cluster, level)
    cluster.moso("backup", "create", "backup")
    tasks += kill_under_load(cluster)
    return {"killed_s": int(time.time()), "tasks": tasks, "panda_tasks": panda_tasks}


def finish(cluster: Cluster, sample: Any, level: int) -> None:
    """Lets the release finish the work, and adds the results to the sample."""
    cluster.start(NODES, level)
    cluster.wait_ready(level)
    for queue in ("NOW", "LATER"):
        cluster.worker(queue)
    for task in sample["panda_tasks"]:
        panda.complete(cluster, task)
    for task in sample["tasks"]:
        if not task["name"].startswith("hold"):
            ended(cluster, task)
        view = cluster.moso("task", str(task["id"]))
        task["counts"] = {count["state"]: count["jobs"] for count in view["counts"] if count["jobs"]}
        task |= {"state": view["state"], "output": cluster.moso("job", str(task["id"] + 1))["output"]}
    due = sum(task["name"].startswith(("deferred", "after")) for task in sample["tasks"])
    eventually("the mails arrive", lambda: len(cluster.relay.recipients) >= due)
    sample["mails"] = sorted(cluster.relay.recipients)


def check_tails(programs: Path, killed: Path, replicas: list[Any]) -> None:
    def is_replaced(one: Any, other: Any) -> bool:
        index, shard = str(one["index"]), str(one["shard"])
        options = ["--log", "--json", "--shard", shard, "--from", index, "--to", index]
        lines = run(programs / "moso-node", "dump", killed / f"node-{other['node']}", *options).splitlines()
        return any(json.loads(line)["term"] != one["term"] for line in lines[1:])

    pairs = [(one, other) for one in replicas for other in replicas if one["shard"] == other["shard"]]
    assert any(is_replaced(*pair) for pair in pairs), "no log has a tail that the others have replaced: record again"


def pack(archive: Path, folder: Path, names: list[str]) -> None:
    def keep(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        # RocksDB's text logs name the recording machine's paths.
        is_needed = not Path(entry.name).name.startswith(("LOG", "RESERVE"))
        return entry.replace(uid=0, gid=0, uname="", gname="", mtime=int(entry.mtime), deep=False) if is_needed else None

    with tarfile.open(archive, "w:gz") as tar:
        for name in names:
            tar.add(folder / name, name, filter=keep)


def to_json(sample: Any) -> str:
    """One line for each task, replica or job."""

    def rows(items: list[Any]) -> str:
        return "[\n" + ",\n".join(json.dumps(item).replace('{"GUID"', '\n  {"GUID"') for item in items) + "\n]"

    fields = (f'"{key}": {rows(value) if isinstance(value, list) else value}' for key, value in sample.items())
    return "{\n" + ",\n".join(fields) + "\n}\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with the release's moso and moso-node")
    parser.add_argument("to", type=Path, help="directory for the sample")
    parser.add_argument("levels", type=int, nargs="+", help="feature levels at which the cluster gets work, in rising order")
    arguments = parser.parse_args()
    programs, levels = arguments.programs.resolve(), arguments.levels
    scratch = Path(tempfile.mkdtemp(prefix="sample-"))
    print(f"if the recording fails, the logs remain in {scratch}")
    killed = scratch / "killed"
    with Cluster(programs, killed, deferred="deferred") as cluster:
        sample = work(cluster, levels)
    sample["replicas"] = digests(programs, killed, scratch / "replayed", levels[-1])
    check_tails(programs, killed, sample["replicas"])
    with Cluster(programs, shutil.copytree(killed, scratch / "finished")) as cluster:
        finish(cluster, sample, levels[-1])
    arguments.to.mkdir(parents=True, exist_ok=True)
    pack(arguments.to / "nodes.tar.gz", killed, [f"node-{node}" for node in NODES])
    pack(arguments.to / "backup.tar.gz", killed / "backup", ["."])
    (arguments.to / "expected.json").write_text(to_json(sample))
    shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
