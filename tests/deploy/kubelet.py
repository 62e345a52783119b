"""Stands in for the kubelets, the cluster's DNS and a provisioner of volumes, as far as the chart's pods need them."""

import base64
import os
import re
import subprocess
import time
from pathlib import Path
from typing import Any

from containers import (
    FOLDER,
    PATIENCE,
    Container,
    Sandbox,
    background,
    get,
    terminate,
    until,
)
from control_plane import api, create

NAMESPACE = "moso"
HERE = f"/api/v1/namespaces/{NAMESPACE}"
SEARCH = f"search {NAMESPACE}.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"

# By uid, also those that have ended.
pods: dict[str, "Pod"] = {}
names: dict[str, str] = {}
# The Secrets' data by name.
files: dict[str, dict[str, str]] = {}


def running() -> dict[str, "Pod"]:
    return {pod.name: pod for pod in list(pods.values()) if not pod.ended}


def give_to_group(folder: Path, group: int) -> None:
    """What fsGroup does with OnRootMismatch."""
    if folder.stat().st_gid == group and folder.stat().st_mode & 0o2770 == 0o2770:
        return
    for path in [folder, *folder.rglob("*")]:
        os.chown(path, -1, group)
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


def project(folder: Path, data: dict[str, str], mode: int, group: int) -> None:
    """Writes a Secret as a kubelet does: links through `..data`, which is swapped."""
    version = folder / f"..{time.time_ns()}"
    version.mkdir()
    for key, value in data.items():
        (version / key).write_bytes(base64.b64decode(value))
        os.chown(version / key, 0, group)
        (version / key).chmod(mode)
    (folder / "..new").symlink_to(version.name)
    (folder / "..new").replace(folder / "..data")
    for key in data:
        if not (folder / key).is_symlink():
            (folder / key).symlink_to(f"..data/{key}")


def expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: env.get(found[1], found[0]) if found[1] else "$", text)


class Pod:
    def __init__(self, pod: dict[str, Any], image: dict[str, Any]) -> None:
        self.name, self.uid, self.spec, self.image = pod["metadata"]["name"], pod["metadata"]["uid"], pod["spec"], image
        assert self.spec["shareProcessNamespace"] and not self.spec["enableServiceLinks"]
        [self.own] = self.spec["containers"]
        self.group = self.spec["securityContext"]["fsGroup"]
        self.sandbox = Sandbox(self.name, SEARCH)
        self.volumes = {volume["name"]: self.volume(volume) for volume in self.spec["volumes"]}
        self.projected: dict[str, dict[str, str]] = {}
        self.ready = self.deleted = self.ended = False
        self.restarts = 0
        self.exit_code: int | None = None

    def volume(self, volume: dict[str, Any]) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            folder = FOLDER / api("GET", f"{HERE}/persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"]
        else:
            folder = self.sandbox.folder / volume["name"]
            folder.mkdir()
        give_to_group(folder, self.group)
        return folder

    def update_secrets(self) -> bool:
        """Returns whether all exist."""
        wanted = {volume["name"]: volume["secret"] for volume in self.spec["volumes"] if "secret" in volume}
        for name, secret in wanted.items():
            if (data := files.get(secret["secretName"])) != self.projected.get(name) and data:
                project(self.volumes[name], data, secret["defaultMode"], self.group)
                self.projected[name] = data
        return self.projected.keys() == wanted.keys()

    def container(self, spec: dict[str, Any]) -> Container:
        assert spec["securityContext"]["readOnlyRootFilesystem"]
        env: dict[str, str] = {}
        for variable in spec["env"]:
            source = variable.get("valueFrom", {})
            if key := source.get("secretKeyRef"):
                env[variable["name"]] = base64.b64decode(files[key["name"]][key["key"]]).decode()
            elif source:
                env[variable["name"]] = {"metadata.name": self.name}[source["fieldRef"]["fieldPath"]]
            else:
                env[variable["name"]] = expand(variable["value"], env)
        rights = self.spec["securityContext"]
        return Container(
            [expand(word, env) for word in spec["command"] + spec.get("args", [])],
            dict(pair.split("=", 1) for pair in self.image["Env"]) | env,
            spec.get("workingDir", self.image["WorkingDir"]),
            rights["runAsUser"],
            [rights["runAsGroup"], self.group],
            [(str(self.volumes[m["name"]]), m["mountPath"], "readOnly" in m) for m in spec["volumeMounts"]],
        )

    def execute(self, command: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        return self.sandbox.execute(self.container(self.own), command, stdin)

    def probe(self, kind: str) -> bool:
        if not (call := self.own.get(kind, {}).get("httpGet")):
            return True
        assert call["scheme"] == "HTTPS"
        [port] = [port["containerPort"] for port in self.own["ports"] if port["name"] == call["port"]]
        return get(self.sandbox.address, port, call["path"])[0] == 200

    def report(self, phase: str, ready: bool) -> None:
        self.ready = ready
        now = time.strftime("%FT%TZ", time.gmtime())
        conditions = [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}]
        address = self.sandbox.address
        status = {"phase": phase, "conditions": conditions, "podIP": address, "podIPs": [{"ip": address}]}
        reply = api("PATCH", f"{HERE}/pods/{self.name}/status", {"status": status})
        assert reply["kind"] == "Pod", reply

    def watch(self, process: subprocess.Popen[bytes]) -> None:
        """Probes the container until it ends or the pod is deleted."""
        self.report("Running", False)
        readiness = self.own.get("readinessProbe", {"periodSeconds": 1, "failureThreshold": 1})
        started, failures = False, 0
        while not self.deleted:
            if process.poll() is not None:
                self.report("Running", False)
                return
            self.update_secrets()
            started = started or self.probe("startupProbe")
            failures = 0 if started and self.probe("readinessProbe") else failures + 1
            ready = failures < readiness["failureThreshold"] if self.ready else failures == 0
            if ready != self.ready:
                self.report("Running", ready)
            time.sleep(readiness["periodSeconds"])

    def live(self) -> None:
        until(f"{self.name} has its Secrets", self.update_secrets)
        self.report("Pending", False)
        for spec in self.spec.get("initContainers", []):
            assert self.sandbox.start(self.container(spec)).wait(PATIENCE) == 0, (
                f"{spec['name']} of {self.name} has failed"
            )
        process = self.sandbox.start(self.container(self.own))
        self.watch(process)
        while not self.deleted:
            self.restarts += 1
            time.sleep(3)
            process = self.sandbox.start(self.container(self.own))
            self.watch(process)
        self.ready = False
        self.exit_code = terminate(process, self.spec["terminationGracePeriodSeconds"])
        self.sandbox.close()
        self.ended = True
        api("DELETE", f"{HERE}/pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})


def provision() -> None:
    """Gives each claim a volume that looks like a new ext4."""
    for claim in api("GET", f"{HERE}/persistentvolumeclaims")["items"]:
        meta, spec = claim["metadata"], claim["spec"]
        folder = FOLDER / f"volume-{meta['uid']}"
        if not folder.exists():
            (folder / "lost+found").mkdir(mode=0o700, parents=True)
            volume = {
                "capacity": spec["resources"]["requests"],
                "accessModes": spec["accessModes"],
                "hostPath": {"path": str(folder)},
                "claimRef": {key: meta[key] for key in ("namespace", "name", "uid")},
            }
            create("/api/v1/persistentvolumes", folder.name, spec=volume)


def publish() -> None:
    """Names resolve as the real controller's EndpointSlices say."""
    global names
    slices = api("GET", f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")["items"]
    found = {}
    for part in slices:
        domain = f"{part['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc.cluster.local"
        for endpoint in part.get("endpoints") or []:
            if endpoint["conditions"]["ready"] and "hostname" in endpoint:
                found[f"{endpoint['hostname']}.{domain}"] = endpoint["addresses"][0]
    names = found


def serve(image: dict[str, Any]) -> None:
    while True:
        provision()
        publish()
        secrets = api("GET", f"{HERE}/secrets?labelSelector=!owner")["items"]
        files.update({secret["metadata"]["name"]: secret["data"] for secret in secrets})
        for pod in api("GET", f"{HERE}/pods")["items"]:
            uid = pod["metadata"]["uid"]
            if uid not in pods and "nodeName" in pod["spec"]:
                pods[uid] = Pod(pod, image)
                background(pods[uid].live)
            if uid in pods and "deletionTimestamp" in pod["metadata"]:
                pods[uid].deleted = True
        time.sleep(1)
