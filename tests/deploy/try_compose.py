"""Runs the services of the Compose file as `docker-compose config` reads them, and watches them with Prometheus."""

import json
import os
import re
import shutil
import subprocess
import urllib.parse
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from containers import (
    FOLDER,
    LOGS,
    PATIENCE,
    REPOSITORY,
    ROOT,
    Container,
    Sandbox,
    certificate,
    get,
    prepare,
    run,
    spawn,
    step,
    terminate,
    until,
)

FILE = REPOSITORY / "ops/deploy/compose.yaml"

services = json.loads(run("docker-compose", "--file", FILE, "--profile", "*", "config", "--format", "json"))["services"]
started: dict[str, "Service"] = {}
image = prepare(lambda name: service.sandbox.address if (service := started.get(name)) else None)


def volume(name: str, target: str) -> Path:
    """As in Docker, a new volume gets the owner and mode of the image's folder."""
    folder, model = FOLDER / "volumes" / name, ROOT / target.lstrip("/")
    if not folder.exists():
        folder.mkdir(parents=True)
        if model.exists():
            os.chown(folder, model.stat().st_uid, model.stat().st_gid)
            shutil.copymode(model, folder)
    return folder


class Service:
    def __init__(self, name: str) -> None:
        self.spec = spec = services[name]
        assert spec["init"] and spec["read_only"] and spec["cap_drop"] == ["ALL"]
        self.sandbox: Sandbox = Sandbox(name, network=spec.get("network_mode") != "none")
        mounts = [(str(volume(v["source"], v["target"])), v["target"], "read_only" in v) for v in spec["volumes"]]
        mounts += [(str(volume(self.sandbox.folder.name, "/tmp")), path.split(":")[0], False) for path in spec["tmpfs"]]
        user, group = map(int, spec.get("user", image["User"]).split(":"))
        # `config` prints a file that could be read again, so its dollar signs are still doubled.
        words = (spec.get("entrypoint") or image["Entrypoint"]) + (spec.get("command") or [])
        command = [word.replace("$$", "$") for word in words]
        env = dict(pair.split("=", 1) for pair in image["Env"]) | spec.get("environment", {})
        folder = spec.get("working_dir", image["WorkingDir"])
        self.container = Container(command, env, folder, user, [group], mounts, spec.get("cap_add", []))

    def start(self) -> "Service":
        self.process = self.sandbox.start(self.container)
        return self

    def healthy(self) -> bool:
        assert self.process.poll() is None, f"{self.sandbox.name} has ended"
        kind, *command = self.spec["healthcheck"]["test"]
        assert kind == "CMD"
        return self.sandbox.execute(self.container, command).returncode == 0


def up() -> None:
    waiting = [name for name, spec in services.items() if "profiles" not in spec]

    def met(name: str, condition: str) -> bool:
        if name in waiting:
            return False
        if condition == "service_healthy":
            return started[name].healthy()
        assert started[name].process.wait(PATIENCE) == 0, f"{name} has failed"
        return True

    def advance() -> bool:
        for name in list(waiting):
            if all(met(other, how["condition"]) for other, how in services[name].get("depends_on", {}).items()):
                started[name] = Service(name).start()
                waiting.remove(name)
        return not waiting

    until("all services have started", advance)


def stop(*names: str) -> None:
    for name in names:
        service = started.pop(name)
        # The pages have nothing to finish, and leave the signal to the system.
        assert terminate(service.process, PATIENCE) in ((0, -15) if name == "pages" else (0,)), name
        service.sandbox.close()


def once(name: str, *command: str) -> subprocess.CompletedProcess[str]:
    service = Service(name)
    done = service.sandbox.execute(service.container, list(command) or service.container.command)
    service.sandbox.close()
    assert done.returncode == 0, f"{name} {command}: {done.stdout}{done.stderr}"
    return done


def moso(*arguments: str) -> str:
    return once("moso", *image["Entrypoint"], *arguments).stdout


def page(path: str) -> str:
    token = once("moso", "cat", "/etc/moso/operator.token").stdout.strip()
    status, text = get(started["pages"].sandbox.address, 7480, path, token)
    return text if status == 200 else ""


def ask(path: str, **fields: str) -> Any:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:9090/api/v1/{path}?{urllib.parse.urlencode(fields)}") as reply:
            return json.load(reply)["data"]
    except OSError:
        return None


def query(expression: str) -> list[Any]:
    return (ask("query", query=expression) or {}).get("result", [])


def start_prometheus() -> None:
    """With ops/deploy/prometheus.yml, in which only the hosts and the intervals are changed."""
    folder, cluster = FOLDER / "prometheus", FOLDER / "volumes/authority/moso"
    folder.mkdir()
    shutil.copy(cluster / "prometheus.token", folder / "moso.token")
    shutil.copy(cluster / "ca/ca.pem", folder / "moso-ca.pem")
    shutil.copy(REPOSITORY / "ops/alerts.yml", folder)
    text = re.sub(r"moso(\d)\.example", r"node\1", (REPOSITORY / "ops/deploy/prometheus.yml").read_text())
    (folder / "prometheus.yml").write_text(text + "global: {scrape_interval: 2s, evaluation_interval: 2s}\n")
    for name in ("resolv.conf", "hosts"):
        run("mount", "--bind", started["pages"].sandbox.folder / name, f"/etc/{name}")
    options = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data"]
    spawn("prometheus", "prometheus", *options, "--web.listen-address=127.0.0.1:9090")


def check_metrics() -> None:
    """Every selector of the alerts and of the nodes' board finds something, and every expression can be evaluated."""
    until("all nodes are scraped", lambda: query("sum(up) == 3"))
    moso("queue", "create", "idle")
    for queue in ("idle", "idle,IDLE*"):
        moso("submit", "--queue", queue, "--", "true")
    moso("submit", "--queue", "default", "--max-attempts", "1", "--", "false")
    moso("submit", "--queue", "default", "--", "sh", "-c", "until [ -e /tmp/end ]; do sleep 1; done")
    panels = json.loads((REPOSITORY / "ops/grafana/moso-nodes.json").read_text())["panels"]
    expressions = [target["expr"] for panel in panels for target in panel["targets"]]
    expressions = [text.replace("$job", "moso").replace("$__rate_interval", "1m") for text in expressions]
    rules = (REPOSITORY / "ops/alerts.yml").read_text()
    # This cluster has had no move, backup or exclusion, and its disks are not filling.
    for expression in [*sorted(set(re.findall(r"moso_(?!move_|backup_|disk_full_in_|queue_excluded)\w+\{.*?\}", rules))), *expressions]:
        until(f"Prometheus has {expression}", partial(query, expression))
    assert {rule["health"] for rule in ask("rules")["groups"][0]["rules"]} == {"ok"}
    # The queue and the pool have no worker, but only the queue can be known to starve while a job runs.
    until("only the idle queue is noticed", lambda: alerts() == {"MosoQueueStarved"})


def alerts() -> set[str]:
    """Those that fire, or will if nothing changes."""
    return {row["metric"]["alertname"] for row in query("ALERTS")}


def certificate_of_node1(days: int) -> None:
    once("setup", "moso", "ca", "node", "/authority/moso/ca", "1", "--host", "node1", "--days", str(days))
    for kind in ("key", "pem"):
        made = FOLDER / f"volumes/authority/moso/ca/node-1.{kind}"
        shutil.copyfile(made, FOLDER / f"volumes/node1-keys/node.{kind}")


def main() -> None:
    step("up: a job finishes, and the pages show it and its history")
    up()
    moso("submit", "--queue", "default", "--name", "first", "--wait", "--", "echo", "hello")
    until("the pages show the task", lambda: "first" in page("/tasks?json"))
    assert "key=" not in (LOGS / "pages").read_text()
    until("the history has the job", lambda: "default" in page("/history?json&by=queue"))

    step("the worker's token allows no jobs of other users")
    worker = started["worker"]
    refused = worker.sandbox.execute(worker.container, ["moso", "worker", "--queue", "default", "--owner", "ann"])
    assert refused.returncode != 0 and "operator" in refused.stderr, refused.stderr

    step("Prometheus finds all that the alerts and the board ask for")
    start_prometheus()
    check_metrics()

    step("a certificate near its end is noticed, and `setup` renews it without a restart")
    for days, alert in ((20, "MosoCertificateExpiresIn30Days"), (3, "MosoCertificateExpiresIn7Days")):
        certificate_of_node1(days)
        until(alert, partial(query, f'ALERTS{{alertname="{alert}",instance="node1:7402",certificate="node"}}'))
    before = certificate(started["pages"].sandbox.address, 7480)
    once("setup")
    until("the alerts end", lambda: alerts() == {"MosoQueueStarved"})
    until("the pages have a new certificate", lambda: certificate(started["pages"].sandbox.address, 7480) != before)

    step("the worker lets its job end")
    worker.sandbox.execute(worker.container, ["sh", "-c", "(sleep 3; touch /tmp/end) >/dev/null 2>&1 &"])
    stop("worker")
    assert "2 finished, 1 failed, 0 cancelled, 0 released, 0 lost" in (LOGS / "worker").read_text()

    step("without a majority the last node is not healthy, and alerts say so")
    stop("node2", "node3")
    until("node1 is not healthy", lambda: not started["node1"].healthy())
    until("alerts begin", lambda: {"MosoNodeDown", "MosoShardWithoutLeader"} <= alerts())
    stop("node1", "pages")
    until("the cluster counts as down", lambda: "MosoClusterDown" in alerts())

    step("up again, at new addresses: nothing is lost")
    up()
    assert "first" in moso("tasks")
    moso("submit", "--queue", "default", "--wait", "--", "true")
    step("passed")


main()
