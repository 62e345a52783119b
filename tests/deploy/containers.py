"""Containers of the image without an engine: namespaces on a bridge, with a name server. Limits are not applied."""

import http.client
import itertools
import json
import os
import signal
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[2]
FOLDER = Path(sys.argv[2])
LOGS = FOLDER / "logs"
ROOT = FOLDER / "root"
GATEWAY = "10.77.0.1"
# Seconds. Only something broken takes this long, however busy the machine is.
PATIENCE = 400

addresses = itertools.count(2)


def run(*command: str | Path, stdin: str = "") -> str:
    done = attempt(*command, stdin=stdin)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE, check=False)


def spawn(name: str, *command: str | Path) -> subprocess.Popen[bytes]:
    with open(LOGS / name, "ab") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def until(what: str, condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.5)
    return value


def step(text: str) -> None:
    print(time.strftime("%T"), text)


def background(work: Callable[[], None]) -> None:
    """An error in it ends the test."""

    def fail(error: threading.ExceptHookArgs) -> None:
        threading.__excepthook__(error)
        os._exit(1)

    threading.excepthook = fail
    threading.Thread(target=work, daemon=True).start()


def get(address: str, port: int, path: str, token: str = "") -> tuple[int, str]:
    """As a kubelet's probe, it accepts any certificate. The status is 0 without an answer."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPSConnection(address, port, timeout=5, context=context)
    try:
        connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        reply = connection.getresponse()
        return reply.status, reply.read().decode()
    except (OSError, http.client.HTTPException):
        return 0, ""
    finally:
        connection.close()


def certificate(address: str, port: int) -> str:
    return ssl.get_server_certificate((address, port))


def prepare(resolve: Callable[[str], str | None]) -> dict[str, Any]:
    """Unpacks the image and makes the network. Returns the image's configuration."""
    assert os.getpid() == 1, "start this by tests/deploy/run, which gives it a network of its own"
    # Process 1 would ignore it.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))
    layout = FOLDER / "image"
    for folder in (LOGS, ROOT, layout):
        folder.mkdir()
    run("tar", "-xf", sys.argv[1], "-C", layout)
    [manifest] = json.loads((layout / "manifest.json").read_text())
    for layer in manifest["Layers"]:
        run("tar", "--numeric-owner", "-xf", layout / layer, "-C", ROOT)
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "name", "bridge0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "bridge0")
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((GATEWAY, 53))
    background(lambda: serve_names(server, resolve))
    return json.loads((layout / manifest["Config"]).read_text())["config"]


def serve_names(server: socket.socket, resolve: Callable[[str], str | None]) -> None:
    while True:
        query, caller = server.recvfrom(512)
        labels, at = [], 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        address = resolve(".".join(labels))
        answer = b""
        if address and query[at + 1 : at + 3] == b"\0\1":
            answer = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
        header = struct.pack("!5H", 0x8580 if address else 0x8583, 1, bool(answer), 0, 0)
        server.sendto(query[:2] + header + query[12 : at + 5] + answer, caller)


@dataclass
class Container:
    """Its root is read-only, and it gains no privileges."""

    command: list[str]
    env: dict[str, str]
    folder: str
    user: int
    groups: list[int]
    # Source, target, and whether it is read-only.
    mounts: list[tuple[str, str, bool]]
    capabilities: list[str] = field(default_factory=list)


class Sandbox:
    """A host name, a new address, and a process 1 that collects orphans."""

    def __init__(self, name: str, search: str = "", network: bool = True) -> None:
        number = next(addresses)
        self.name, self.address = name, f"10.77.0.{number}"
        self.folder = FOLDER / f"sandbox-{number}"
        self.folder.mkdir()
        (self.folder / "resolv.conf").write_text(f"nameserver {GATEWAY}\n{search}")
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n")
        script = 'echo "$0" >/proc/sys/kernel/hostname; echo; while :; do sleep 3600 & wait; done'
        namespaces = ["unshare", "--net", "--pid", "--uts", "--fork", "--kill-child"]
        self.holder = subprocess.Popen([*namespaces, "sh", "-c", script, name], stdout=subprocess.PIPE)
        assert self.holder.stdout and self.holder.stdout.readline()
        script = "link set lo up\n"
        if network:
            pair = f"name veth{number} master bridge0 up type veth peer name eth0 netns {self.holder.pid}"
            run("ip", "link", "add", *pair.split())
            script += f"address add {self.address}/24 dev eth0\nlink set eth0 up\n"
        run("nsenter", f"--net=/proc/{self.holder.pid}/ns/net", "ip", "-batch", "-", stdin=script)

    def line(self, container: Container) -> list[str]:
        files = [(str(self.folder / name), f"/etc/{name}", True) for name in ("resolv.conf", "hosts")]
        spec = asdict(replace(container, mounts=container.mounts + files)) | {"root": str(ROOT)}
        own = f"/proc/{self.holder.pid}/ns"
        enter = ["nsenter", f"--net={own}/net", f"--uts={own}/uts", f"--pid={own}/pid_for_children"]
        script = str(Path(__file__).with_name("enter.py"))
        return [*enter, "unshare", "--mount", sys.executable, "-S", script, json.dumps(spec)]

    def start(self, container: Container) -> subprocess.Popen[bytes]:
        return spawn(self.name, *self.line(container))

    def execute(self, container: Container, command: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        return attempt(*self.line(replace(container, command=command)), stdin=stdin)

    def close(self) -> None:
        self.holder.kill()
        self.holder.wait()


def terminate(process: subprocess.Popen[bytes], seconds: float) -> int:
    """Sends SIGTERM to a container's first process, and returns its exit code."""
    for child in attempt("ps", "-o", "pid=", "--ppid", str(process.pid)).stdout.split():
        os.kill(int(child), signal.SIGTERM)
    return process.wait(min(seconds, PATIENCE))
