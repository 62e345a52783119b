"""Three nodes of a release on loopback, and a mail relay for them."""

import functools
import json
import signal
import socket
import socketserver
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Self, TypeVar

T = TypeVar("T")
NODES = (1, 2, 3)
SHARDS = 2
DEADLINE_S = 180
# Nothing of the recording machine's environment may reach the samples.
ENV = {"PATH": "/usr/bin:/bin", "USER": "ann"}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def eventually(what: str, look: Callable[[], T | None]) -> T:
    """Waits until `look` returns something true. Errors of connections and programs count as "not yet"."""
    end, last = time.monotonic() + DEADLINE_S, None
    while time.monotonic() < end:
        try:
            if found := look():
                return found
        except (OSError, RuntimeError) as error:
            last = error
        time.sleep(0.2)
    raise TimeoutError(f"not within {DEADLINE_S} s: {what} (last error: {last})")


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, env=ENV, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    if done.returncode:
        raise RuntimeError(f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


@functools.cache
def port(node: int, use: str) -> socket.socket:
    """Reserves a port on which a node can still listen. Copies of the cluster reuse it, as 0.1 cannot change addresses."""
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return reserved


class Relay(socketserver.ThreadingTCPServer):
    """Notes the recipient of each mail. It defers mail to addresses that start with `deferred`."""

    daemon_threads = True

    def __init__(self, deferred: str) -> None:
        super().__init__(("127.0.0.1", 0), Smtp)
        self.deferred = deferred
        self.recipients: list[str] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Smtp(socketserver.StreamRequestHandler):
    server: Relay

    def handle(self) -> None:
        self.wfile.write(b"220 relay\r\n")
        recipient = ""
        for line in self.rfile:
            if line.startswith(b"RCPT"):
                recipient = line.decode().split("<")[1].split(">")[0]
                if recipient.startswith(self.server.deferred):
                    self.wfile.write(b"451 later\r\n")
                    continue
            if line.startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                while self.rfile.readline() not in (b".\r\n", b""):
                    pass
                self.server.recipients.append(recipient)
            self.wfile.write(b"250 ok\r\n")


class Cluster:
    """The nodes whose data is in `folder`. Leaving the `with` block kills every process that it has started."""

    def __init__(self, programs: Path, folder: Path, deferred: str = "nobody") -> None:
        self.programs, self.folder, self.relay = programs, folder, Relay(deferred)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.started: list[subprocess.Popen[bytes]] = []
        self.has_files = "--send" in run(programs / "moso", "submit", "--help")
        folder.mkdir(exist_ok=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.started:
            process.kill()
            process.wait()
        self.relay.shutdown()

    def address(self, use: str, node: int | None = None) -> str:
        return f"127.0.0.1:{port(node or min(self.nodes), use).getsockname()[1]}"

    def spawn(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("a") as log:
            self.started.append(subprocess.Popen(command, cwd=self.folder, env=ENV, stdin=subprocess.PIPE, stdout=log, stderr=log))
        return self.started[-1]

    def start(self, nodes: Iterable[int], level: int) -> None:
        for node in nodes:
            keys = {"cluster": "sample", "node": node, "data": str(self.folder / f"node-{node}"), "insecure": True}
            keys |= {"shards": SHARDS, "panda": self.address("panda", node), "feature_level_max": level}
            keys |= {"log_segment_mib": 1, "reserve_mib": 1, "election_ticks": 40}
            if self.has_files:
                relay = f"smtp://127.0.0.1:{self.relay.server_address[1]}"
                keys |= {"notify": "@example.org", "mail_server": relay, "mail_from": "moso@example.org"}
            lines = [f"{key} = {json.dumps(value)}" for key, value in keys.items()]
            for member in NODES:
                lines += ["[[members]]", f"node = {member}"]
                lines += [f'{use} = "{self.address(use, member)}"' for use in ("api", "peer", "http")]
            config = self.folder / f"node-{node}.toml"
            config.write_text("\n".join(lines))
            self.nodes[node] = self.spawn(f"node-{node}", self.programs / "moso-node", "--config", config)

    def view(self, node: int) -> Any:
        return json.load(HTTP.open(f"http://{self.address('http', node)}/v1/cluster", timeout=10))

    def wait_ready(self, level: int) -> None:
        def is_ready(node: int) -> bool:
            HTTP.open(f"http://{self.address('http', node)}/readyz", timeout=10)
            view = self.view(node)
            has_moved = all(view["nodes"][other - 1]["api"] == self.address("api", other) for other in self.nodes)
            return view["feature_level"] == level and has_moved and all(s["leader"] in self.nodes for s in view["shards"])

        eventually(f"the cluster is ready at level {level}", lambda: all(map(is_ready, self.nodes)))

    def stop(self, nodes: Iterable[int], how: signal.Signals = signal.SIGKILL) -> None:
        processes = [self.nodes.pop(node) for node in list(nodes)]
        for process in processes:
            process.send_signal(how)
        for process in processes:
            process.wait(DEADLINE_S)

    def client(self) -> list[str]:
        addresses = ",".join(self.address("api", node) for node in sorted(self.nodes))
        return [str(self.programs / "moso"), "--connect", addresses, "--output", "json"]

    def moso(self, *arguments: str) -> Any:
        return json.loads(run(*self.client(), *arguments, cwd=self.folder))

    def worker(self, queue: str, *env: str) -> subprocess.Popen[bytes]:
        return self.spawn("worker", "env", *env, *self.client(), "worker", "--queue", queue, "--slots", "2", "--node-name", "wn1")

    def request(self, path: str, body: bytes | None = None, method: str | None = None, **headers: str) -> str:
        """Sends a request to the port for PanDA's programs."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()} | {"Accept": "application/json"}
        request = urllib.request.Request(f"http://{self.address('panda')}{path}", body, headers, method=method)
        return str(HTTP.open(request, timeout=DEADLINE_S).read().decode())

    def panda(self, call: str, body: Any = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        reply = json.loads(self.request(f"/api/v1/{call}", data, content_type="application/json"))
        if not reply["success"]:
            raise RuntimeError(f"{call}: {reply}")
        return reply["data"]
