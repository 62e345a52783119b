"""Installs the chart under Pod Security `restricted`, and follows the manual through the life of a cluster."""

import json
import os
import re
import shlex
import shutil
from functools import partial
from typing import Any

import control_plane
import kubelet
from containers import (
    FOLDER,
    PATIENCE,
    REPOSITORY,
    Container,
    Sandbox,
    attempt,
    background,
    certificate,
    get,
    prepare,
    run,
    step,
    until,
)
from control_plane import api, create
from kubelet import HERE, NAMESPACE, Pod, running

CHART = FOLDER / "chart"
# The operator's own machine.
HOME = FOLDER / "home"
NODES = ["atlas-1", "atlas-2", "atlas-3"]
VALUES = "image.repository=moso,worker.count=1,worker.owner=operator,pages.enabled=true,sharedClaim=shared"
WITH_TOKEN = 'MOSO_TOKEN=$(cat) exec moso "$@"'

image = prepare(lambda name: kubelet.names.get(name))
laptop = Sandbox("laptop", network=False)


def host(pod: str, namespace: str = NAMESPACE) -> str:
    return f"{pod}.atlas.{namespace}.svc"


def at_home(*arguments: str) -> str:
    container = Container(
        [], {"PATH": "/usr/bin", "HOME": "/home"}, "/home", 1000, [1000], [(str(HOME), "/home", False)]
    )
    done = laptop.execute(container, ["moso", *arguments])
    assert done.returncode == 0, done.stderr
    return done.stdout


def init() -> None:
    hosts = ",".join(map(host, NODES))
    at_home("cluster", "init", "atlas", f"--hosts={hosts}", "--shards=6", "--web=localhost", "--history=/shared/history")
    at_home("token", "create", "--ca-dir=atlas/ca", "--user=operator", "--file=atlas/worker/worker.token")


def moso(*arguments: str, pod: str = "atlas-1") -> str:
    """What the shell function of the chart's notes does."""
    command = ["sh", "-c", WITH_TOKEN, "-", *arguments]
    done = running()[pod].execute(command, (HOME / "atlas/operator.token").read_text())
    assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
    return done.stdout


def kubectl(*arguments: str, stdin: str = "") -> str:
    return run("kubectl", "--namespace", NAMESPACE, *arguments, stdin=stdin)


def apply_secrets(folder: str = "atlas") -> None:
    kubectl("apply", "--server-side", "-f", "-", stdin=run(REPOSITORY / "ops/deploy/secrets", HOME / folder))


def helm(*arguments: str, refused: str = "") -> None:
    done = attempt("helm", "--namespace", NAMESPACE, *arguments)
    if refused:
        assert done.returncode != 0 and refused in done.stderr, done.stderr
    else:
        # Unknown fields and breaches of Pod Security are warnings.
        assert done.returncode == 0 and "warning" not in done.stderr.lower(), done.stderr


def install(values: str = "", refused: str = "") -> None:
    helm("install", "atlas", str(CHART), f"--set={VALUES}", f"--set={values}", refused=refused)


def upgrade(values: str, refused: str = "") -> None:
    helm("upgrade", "atlas", str(CHART), "--reset-then-reuse-values", f"--set={values}", refused=refused)


def rolled_out() -> bool:
    nodes = api("GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/atlas")
    status, count = nodes["status"], nodes["spec"]["replicas"]
    counts = {status.get(key) for key in ("replicas", "updatedReplicas", "availableReplicas")}
    return status.get("observedGeneration") == nodes["metadata"]["generation"] and counts == {count}


def ready(component: str) -> Pod:
    def find() -> Pod | None:
        found = (pod for name, pod in running().items() if name.startswith(f"atlas-{component}"))
        return next((pod for pod in found if pod.ready and not pod.deleted), None)

    return until(f"{component} is ready", find)


def nodes_up() -> list[int]:
    return [node["id"] for node in json.loads(moso("cluster", "--output", "json"))["nodes"] if node["up"]]


def job(name: str) -> None:
    moso("submit", "--queue", "default", "--name", name, "--wait", "--", "echo", "hello")


def is_done(task: str) -> bool:
    return any({task, "done"} <= set(line.split()) for line in moso("tasks").splitlines())


def evict(pod: str) -> Any:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    return api("POST", f"{HERE}/pods/{pod}/eviction", eviction)["code"]


def set_up() -> None:
    control_plane.start(machines=5)
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    create("/api/v1/namespaces", NAMESPACE, labels)
    until("pods can be created", lambda: api("GET", f"{HERE}/serviceaccounts/default")["kind"] != "Status")
    assert "violates PodSecurity" in attempt("kubectl", "-n", NAMESPACE, "run", "plain", "--image=moso").stderr
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    create(f"{HERE}/persistentvolumeclaims", "shared", spec=claim)
    shutil.copytree(REPOSITORY / "ops/deploy/chart", CHART)
    HOME.mkdir()
    os.chown(HOME, 1000, 1000)


def the_api_server_accepts_all_values_and_the_longest_name() -> None:
    name = "a" * 52
    create("/apis/scheduling.k8s.io/v1/priorityclasses", "high", value=1)
    helm("install", name, str(CHART), f"--values={REPOSITORY}/tests/deploy/all-values.yaml")
    until("its 6 pods exist", lambda: len(api("GET", f"{HERE}/pods")["items"]) == 6)
    notes = run("helm", "--namespace", NAMESPACE, "get", "notes", name)
    assert f"--hosts {name}-1.{name}.moso.svc,{name}-2." in notes and f"sh -c '{WITH_TOKEN}' - " in notes, notes
    helm("uninstall", name)
    until("its pods are gone", lambda: not api("GET", f"{HERE}/pods")["items"])
    kubectl("delete", "pvc", "--selector", f"app.kubernetes.io/instance={name}")


def hosts_that_do_not_fit_the_pods_are_refused() -> None:
    at_home("cluster", "init", "other", "--hosts", ",".join(host(pod, "default") for pod in NODES), "--no-history")
    apply_secrets("other")
    install(refused="the workers have no token")
    install("worker.count=0", refused="but Kubernetes calls it atlas-1.atlas.moso.svc")
    init()
    apply_secrets()
    install("node.count=4", refused="no host for the pod atlas-4")
    install("node.count=2", refused="also has a host for the pod atlas-3")


def a_job_finishes_and_the_pages_show_it() -> None:
    background(lambda: kubelet.serve(image))
    helm("install", "atlas", str(CHART), f"--set={VALUES}", "--wait", f"--timeout={PATIENCE}s")
    assert len({running()[pod].spec["nodeName"] for pod in NODES}) == 3
    assert all(running()[pod].probe("livenessProbe") for pod in NODES)
    moso("user", "set", "operator", "own_workers=*")
    moso("queue", "create", "default")
    job("first")
    address, token = ready("pages").sandbox.address, (HOME / "atlas/operator.token").read_text().strip()
    assert "first" in get(address, 7480, "/tasks?json", token)[1]
    until("the history has the job", lambda: "default" in get(address, 7480, "/history?json&by=queue", token)[1])
    restarts = {name: pod.restarts for name, pod in running().items() if pod.restarts}
    assert not restarts, restarts


def renewing_restarts_nothing() -> None:
    ports = {running()[pod]: 7402 for pod in NODES} | {ready("pages"): 7480}
    before = {pod: certificate(pod.sandbox.address, port) for pod, port in ports.items()}
    at_home("cluster", "renew", "atlas")
    apply_secrets()
    until("all have new ones", lambda: all(certificate(p.sandbox.address, ports[p]) != before[p] for p in ports))
    job("renewed")
    assert not any(pod.deleted or pod.restarts for pod in ports)


def only_one_node_can_be_evicted() -> None:
    until("the nodes are available", rolled_out)
    old = running()["atlas-2"]
    until("the first is evicted", lambda: evict("atlas-2") == 201)
    assert evict("atlas-3") == 429
    until("it is back", lambda: old.ended and rolled_out())


def an_upgrade_goes_node_by_node_and_the_worker_drains() -> None:
    old, worker = [running()[pod] for pod in NODES], ready("worker")
    script = "touch /tmp/begun; until [ -e /tmp/end ]; do sleep 1; done"
    moso("submit", "--queue", "default", "--name", "long", "--max-attempts", "1", "--", "sh", "-c", script)
    until("the job runs", (worker.volumes["tmp"] / "begun").exists)
    moso("submit", "--queue", "default", "--name", "many", "--array", "60", "--max-attempts", "1", "--", "sleep", "1")
    file = CHART / "Chart.yaml"
    file.write_text(re.sub(r"(?m)^(version|appVersion): .*", r"\1: 99.0.0", file.read_text()))
    upgrade("node.config.panda_upload_s=12096000")

    def done() -> bool:
        assert sum(pod.ready for name, pod in running().items() if name in NODES) >= 2
        return all(pod.ended for pod in old) and rolled_out()

    until("all nodes are new", done)
    assert [pod.exit_code for pod in old] == [0, 0, 0]
    assert "panda_upload_s = 12096000" in moso("node", "--print-config")
    assert worker.deleted and not worker.ended
    (worker.volumes["tmp"] / "end").touch()
    until("the old worker ends", lambda: worker.ended)
    assert worker.exit_code == 0
    for name in ("long", "many"):
        until(f"{name} is done", partial(is_done, name))


def an_upgrade_from_0_5_stops_all_nodes_once() -> None:
    """Every tag runs the same image here."""
    upgrade("image.tag=0.5.0")
    until("the nodes have the tag", rolled_out)
    old = [running()[pod] for pod in NODES]
    upgrade("image.tag=", refused="delete statefulset atlas --cascade=foreground")
    assert not any(pod.deleted for pod in old)
    kubectl("delete", "statefulset", "atlas", "--cascade=foreground")
    assert all(pod.ended for pod in old)
    upgrade("image.tag=")
    until("the nodes are back", rolled_out)
    assert "first" in moso("tasks")
    job("upgraded")


def a_bad_upgrade_stops_at_one_node_and_is_rolled_back() -> None:
    others = [running()[pod] for pod in NODES[:2]]
    upgrade("node.config.misspelt=1")
    until("the last node fails repeatedly", lambda: (pod := running().get("atlas-3")) and pod.restarts > 3)
    job("meanwhile")
    helm("rollback", "atlas")
    until("it is back", rolled_out)
    assert not any(pod.deleted for pod in others)


def add_host(pod: str, *options: str) -> None:
    advice = at_home("cluster", "add-host", "atlas", host(pod), "--offline", *options)
    [admit] = re.findall(r"moso (cluster add-node .*)", advice)
    moso(*shlex.split(admit))
    apply_secrets()


def the_cluster_grows_and_shrinks_without_restarts() -> None:
    old = [running()[pod] for pod in NODES]
    add_host("atlas-4")
    upgrade("node.count=4")
    until("node 4 is up", lambda: rolled_out() and nodes_up() == [1, 2, 3, 4])
    moso("cluster", "rebalance")
    job("grown")
    upgrade("node.count=3", refused="remove the last ones")
    moso("cluster", "remove-node", "4")
    upgrade("node.count=3,node.shrinkTo=3")
    until("its pod is gone", lambda: "atlas-4" not in running())
    kubectl("delete", "pvc", "data-atlas-4")
    shutil.rmtree(HOME / "atlas/hosts" / host("atlas-4"))
    apply_secrets()
    assert not any(pod.deleted or pod.restarts for pod in old)


def a_pod_that_has_lost_its_volume_returns_as_a_new_node() -> None:
    def wipe() -> None:
        old = running()["atlas-2"]
        kubectl("delete", "pvc/data-atlas-2", "pod/atlas-2")
        until("it has a new pod", lambda: running().get("atlas-2", old) is not old)

    wipe()
    job("without node 2")
    assert not running()["atlas-2"].ready
    add_host("atlas-2", "--replace")
    wipe()
    moso("cluster", "remove-node", "2")
    until("node 5 is up", lambda: rolled_out() and nodes_up() == [1, 3, 5])
    job("replaced")


def uninstall() -> None:
    helm("uninstall", "atlas")
    until("all pods are gone", lambda: not running() and not api("GET", f"{HERE}/pods")["items"])


def the_data_outlive_the_release() -> None:
    uninstall()
    install()
    until("the nodes are back", rolled_out)
    assert "replaced" in moso("tasks")


def a_backup_is_restored() -> None:
    moso("backup", "create", "/shared/monday")
    uninstall()
    kubectl("delete", "pvc", "--selector", "app.kubernetes.io/instance=atlas")
    (HOME / "atlas").rename(HOME / "before")
    init()
    apply_secrets()
    install("node.restoreFrom=/shared/monday")
    until("the nodes are ready", rolled_out)
    assert "replaced" in moso("tasks")
    job("restored")


set_up()
for part in (
    the_api_server_accepts_all_values_and_the_longest_name,
    hosts_that_do_not_fit_the_pods_are_refused,
    a_job_finishes_and_the_pages_show_it,
    renewing_restarts_nothing,
    only_one_node_can_be_evicted,
    an_upgrade_goes_node_by_node_and_the_worker_drains,
    an_upgrade_from_0_5_stops_all_nodes_once,
    a_bad_upgrade_stops_at_one_node_and_is_rolled_back,
    the_cluster_grows_and_shrinks_without_restarts,
    a_pod_that_has_lost_its_volume_returns_as_a_new_node,
    the_data_outlive_the_release,
    a_backup_is_restored,
):
    step(part.__name__.replace("_", " "))
    part()
step("passed")
