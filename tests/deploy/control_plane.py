"""A real etcd, API server, controller manager and scheduler, for machines that exist only as objects."""

import json
import os
import secrets
import ssl
import urllib.error
import urllib.request
from typing import Any

from containers import FOLDER, GATEWAY, PATIENCE, attempt, run, spawn, until

SERVER = "https://127.0.0.1:6443"
TOKEN = secrets.token_hex(16)
OWN = FOLDER / "kubernetes"
CERTIFICATE = OWN / "apiserver.crt"
CONTROLLERS = (
    "statefulset,deployment,replicaset,endpointslice,disruption,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)


def api(method: str, path: str, body: Any = None) -> Any:
    """Returns the object, or a Status that says why not."""
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
    request = urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
    try:
        with urllib.request.urlopen(
            request, timeout=PATIENCE, context=ssl.create_default_context(cafile=CERTIFICATE)
        ) as reply:
            return json.load(reply)
    except urllib.error.HTTPError as error:
        return json.load(error)


def create(path: str, name: str, labels: dict[str, str] | None = None, **fields: Any) -> None:
    made = api("POST", path, {"metadata": {"name": name, "labels": labels}, **fields})
    assert made["kind"] != "Status", made


def start(machines: int) -> None:
    OWN.mkdir()
    key, tokens, config = OWN / "accounts.key", OWN / "tokens.csv", OWN / "config"
    run("openssl", "genrsa", "-out", key, "2048")
    tokens.write_text(f"{TOKEN},admin,admin,system:masters\n")
    contents = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(CERTIFICATE)}}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    config.write_text(json.dumps(contents))
    config.chmod(0o600)
    os.environ["KUBECONFIG"] = str(config)
    spawn("etcd", "etcd", f"--data-dir={OWN}/etcd", "--unsafe-no-fsync")
    spawn(
        "apiserver",
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        "--bind-address=127.0.0.1",
        f"--advertise-address={GATEWAY}",
        "--service-cluster-ip-range=10.78.0.0/24",
        f"--cert-dir={OWN}",
        f"--token-auth-file={tokens}",
        f"--service-account-issuer={SERVER}",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        # Nothing would lift the taint of new machines.
        "--disable-admission-plugins=TaintNodesByCondition",
    )
    until("the API server is ready", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0)
    common = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
    spawn("controllers", "kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
    spawn("scheduler", "kube-scheduler", *common)
    room = {"cpu": "64", "memory": "256Gi", "ephemeral-storage": "1Ti", "pods": "100"}
    status = {"capacity": room, "allocatable": room, "conditions": [{"type": "Ready", "status": "True"}]}
    for name in (f"machine-{number}" for number in range(machines)):
        create("/api/v1/nodes", name, {"kubernetes.io/hostname": name}, status=status)
