"""A grid on this machine: three nodes with TLS and tokens, a Rucio server, and two sites."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlparse

import requests  # type: ignore[import-untyped]
from rucio.client import Client

HERE = Path(__file__).resolve().parent
SITES = ("CERN", "BNL")
UNSUCCESSFUL = ("finished", "failed", "aborted", "broken", "exhausted")
Json = dict[str, Any]


def wait_for(what: str, condition: Callable[[], Any], seconds: int = 180) -> Any:
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited {seconds} s in vain until {what}"
        time.sleep(0.3)
    return result


class Grid:
    """`programs` is the directory of moso's programs, and `panda` is the one that `tests/suite/need panda` prints."""

    def __init__(self, stack: ExitStack, programs: Path, panda: Path, shards: int) -> None:
        self.stack, self.programs, self.panda = stack, programs, panda
        self.directory = Path.cwd()
        self.ca = self.directory / "cluster/ca/ca.pem"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.directory), "XDG_RUNTIME_DIR": str(self.directory)}
        self.start_rucio()
        self.start_cluster(shards)
        self.set_up_client()

    def start(self, command: list[Any], **options: Any) -> "subprocess.Popen[str]":
        process = subprocess.Popen(command, text=True, stdin=subprocess.DEVNULL, **{"env": self.env, **options})
        self.stack.callback(process.wait)
        self.stack.callback(process.terminate)
        return process

    def start_rucio(self) -> None:
        server = self.start([sys.executable, HERE.parents[1] / "stores.py", "rucio", "rucio"], stdout=subprocess.PIPE)
        assert server.stdout
        self.rucio_url = f"http://127.0.0.1:{int(server.stdout.readline())}"
        os.environ["RUCIO_CONFIG"] = self.env["MOSO_NODE_RUCIO"] = str(self.directory / "rucio/etc/rucio.cfg")
        self.rucio = Client()
        for scope in ("mc", "panda", "group.EIC"):
            self.rucio.add_scope("root", scope)

    def start_cluster(self, shards: int) -> None:
        self.env |= {"MOSO_NODE_REACTORS": "4", "MOSO_NODE_API_THREADS": "4"}
        command = [self.programs / "moso", "up", "--json", "--shards", str(shards), "--data", self.directory / "cluster"]
        self.up = self.start(command, stdout=subprocess.PIPE)
        text = ""
        for line in self.up.stdout or ():
            text += line
            if line == "}\n":
                break
        cluster = json.loads(text)
        self.urls = [f"https://{address}" for address in cluster["panda"]]
        self.env |= {"MOSO_CONNECT": ",".join(cluster["addresses"]), "MOSO_CA": str(self.ca)}
        self.env["MOSO_TOKEN_FILE"] = str(self.ca.with_name("operator.token"))
        for site in SITES:
            self.moso("queue", "create", f"Q_{site}", f"tags=rse:{site}")
        # By default, a job waits many minutes for a site that it prefers.
        for setting in ("retry_elsewhere_s", "near_data_s", "worker_arrival_s"):
            self.moso("settings", "set", setting, 1)
        self.pilot_tokens = {site: self.token(f"pilot-{site}", f"--role=worker:Q_{site}") for site in SITES}

    def set_up_client(self) -> None:
        Path("certs").mkdir()
        shutil.copy(self.ca, "certs")
        subprocess.run(["openssl", "rehash", "certs"], check=True)
        self.env["X509_CERT_DIR"] = str(self.directory / "certs")
        self.user_token = self.token("producer", "--group=AP_TOY", "--group=EIC", "--group=groupA")

    def moso(self, *args: object) -> Any:
        """Runs a command as the operator."""
        return json.loads(subprocess.check_output([str(self.programs / "moso"), "--json", *map(str, args)], env=self.env))

    def token(self, user: str, *grants: str) -> str:
        return self.moso("token", "create", "--ca-dir", self.ca.parent, "--user", user, *grants)["token"]

    def request(self, url: str, token: str, body: Json | None = None) -> requests.Response:
        headers = {"Authorization": f"Bearer {token}", "Accept": "application/json"}
        return requests.request("POST" if body else "GET", url, json=body, headers=headers, verify=str(self.ca), timeout=180)

    def wait_until_ready(self) -> None:
        paths = ["api/v1/system/is_alive", *(f"cache/schedconfig/Q_{site}.all.json" for site in SITES)]

        def is_ready() -> bool:
            try:
                return all(self.request(f"{url}/{path}", self.user_token).ok for url in self.urls for path in paths)
            except requests.ConnectionError:
                return False

        wait_for("every node serves PanDA's programs and knows the queues", is_ready)

    def client(self, code: str) -> str:
        """Runs Python code with PanDA's client, as a user who is not an operator. Returns what the code printed."""
        env = self.env | dict.fromkeys(("PANDA_URL", "PANDA_URL_SSL", "PANDACACHE_URL"), f"{self.urls[0]}/server/panda")
        env |= {"PANDA_AUTH": "oidc", "PANDA_AUTH_VO": "toy", "PANDA_AUTH_ID_TOKEN": self.user_token}
        env |= {"PANDA_BEHIND_REAL_LB": "1", "PANDA_CONFIG_ROOT": str(self.directory)}
        return subprocess.check_output([self.panda / "venv/bin/python", "-c", code], env=env, text=True)

    def submit(self, params: Json, parent: int | None = None) -> int:
        reply = self.client(f"from pandaclient import Client; print(Client.insertTaskParams({params}, parent_tid={parent}))")
        accepted = re.search(r"new jediTaskID=(\d+)", reply)
        assert accepted, f"{params['taskName']} was refused: {reply}"
        return int(accepted[1])

    def is_done(self, task: int) -> bool:
        """Fails if the task has ended in any other state."""
        reply = self.request(f"{self.urls[0]}/api/v1/task/get_detailed_info?task_id={task}", self.user_token)
        info = (reply.ok and reply.json()["data"]) or {}
        assert info.get("status") not in UNSUCCESSFUL, info
        return info.get("status") == "done"

    def store(self, site: str, scope: str, name: str, content: bytes) -> Json:
        """Writes a file to a site's storage, and describes it as a pilot would."""
        (url,) = self.rucio.lfns2pfns(site, [f"{scope}:{name}"]).values()
        path = Path(urlparse(url).path)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        return {"guid": str(uuid.uuid4()), "fsize": len(content), "adler32": f"{zlib.adler32(content):08x}", "surl": url}

    def add_dataset(self, name: str, count: int) -> None:
        files = []
        for number in range(count):
            file = self.store("CERN", "mc", f"{name}._{number}", b"noise\n")
            known = {"bytes": file["fsize"], "adler32": file["adler32"], "meta": {"guid": file["guid"]}}
            files.append({"scope": "mc", "name": f"{name}._{number}", **known})
        self.rucio.add_dataset("mc", name)
        self.rucio.attach_dids("mc", name, files, rse="CERN")

    def paths(self, scope: str, *names: str) -> dict[str, Path]:
        """Asks Rucio where these files, or the files of these datasets, are stored."""
        replicas = self.rucio.list_replicas([{"scope": scope, "name": name} for name in names])
        return {replica["name"]: Path(urlparse(next(iter(replica["pfns"]))).path) for replica in replicas}


@contextmanager
def running(shards: int) -> Iterator[Grid]:
    """Starts a grid from the script's first two arguments. Its directory is kept if the test fails."""
    programs, panda = (Path(argument).absolute() for argument in sys.argv[1:3])
    directory = tempfile.mkdtemp(prefix="moso-production-")
    print(f"data and logs are in {directory}", flush=True)
    os.chdir(directory)
    with ExitStack() as stack:
        grid = Grid(stack, programs, panda, shards)
        try:
            grid.wait_until_ready()
            yield grid
        except AssertionError:
            for command in ("tasks", "jobs"):
                subprocess.run([programs / "moso", command], env=grid.env, check=False)
            raise
    shutil.rmtree(directory)
