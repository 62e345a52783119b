"""Times how long a worker takes to stage one large file in and out, and the usual tool beside it, in turns.

usage: "$(tests/suite/need rucio)" bench/staging.py PROGRAMS [MIB [ROUNDS]]     PROGRAMS has moso and moso-node; 1024 and 5

The servers are those of the tests, on this machine. A job's time runs from its lease to its end, so it includes Rucio's
calls. Each tool does what makes a copy count for moso: `cp` syncs an upload, curl asks for its checksum, and rclone
compares checksums by itself.
"""

import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

TESTS = Path(__file__).resolve().parent.parent / "tests/e2e"


class Site:
    """A node, the servers, and the large file."""

    def __init__(self, stack: ExitStack, folder: Path, programs: Path, mib: int) -> None:
        self.stack, self.folder, self.moso, self.keys = stack, folder, str(programs / "moso"), folder / "xrootd"
        self.tools = subprocess.check_output([TESTS / "../suite/need", "storages"], text=True).strip()
        self.env = {**os.environ, "XDG_RUNTIME_DIR": str(folder), "X509_CERT_DIR": str(self.keys / "certificates")}
        self.env |= {"BEARER_TOKEN_FILE": str(self.keys / "token"), "RUCIO_CONFIG": str(folder / "rucio/etc/rucio.cfg")}
        self.env["MOSO_CONTEXT"] = "up"  # never a cluster that the user is logged in to
        self.door = f"localhost:{self.server('servers/xrootd.py', self.tools, self.keys)}"
        self.env |= {"STORES_DOOR": self.door, "STORES_TLS": str(self.keys)}
        self.server("stores.py", "rucio", folder / "rucio")
        self.s3 = f"http://127.0.0.1:{self.server('servers/seaweed.py', self.tools, folder / 's3')}"
        self.env |= {"AWS_ENDPOINT_URL": self.s3, "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
        self.start([self.moso, "up", "--nodes", "1", "--shards", "64", "--insecure", "--data", str(folder / "node")])
        while subprocess.run([self.moso, "queue", "create", "Q"], env=self.env, capture_output=True, check=False).returncode:
            time.sleep(0.2)
        with open(folder / "large", "wb") as file:
            file.writelines(os.urandom(1 << 20) for _ in range(mib))

    def start(self, command: list[str], **env: str) -> "subprocess.Popen[str]":
        process = subprocess.Popen(command, env=self.env | env, cwd=self.folder, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self.stack.callback(process.wait)
        self.stack.callback(process.terminate)
        return process

    def server(self, script: str, *args: str | Path) -> int:
        printed = self.start([sys.executable, str(TESTS / script), *map(str, args)]).stdout
        assert printed
        return int(printed.readline())

    def ask(self, *line: str) -> Any:
        return json.loads(subprocess.check_output([self.moso, line[0], "--output", "json", *line[1:]], env=self.env, stderr=subprocess.DEVNULL))

    def job(self, *line: str) -> float:
        os.sync()
        job = self.ask("job", str(self.ask("submit", "--queue", "Q", "--max-attempts", "1", "--wait", *line)["first_job_id"]))
        return float(job["ended_ms"] - job["leased_ms"]) / 1000

    def tool(self, script: str) -> float:
        os.sync()
        began = time.monotonic()
        subprocess.run(["sh", "-ec", script], env=self.env, cwd=self.folder, check=True, capture_output=True)
        return time.monotonic() - began


def compare(site: Site, storage: str, output: str, tools: tuple[str, str], rounds: int) -> None:
    """`output` and the tools' scripts for writing and reading have `%` for the round."""
    worker = site.start([site.moso, "worker", "--queue", "Q", "--slots", "1"], RUCIO_RSE=storage)
    times = []
    for number in map(str, range(rounds)):
        place, (write, read) = output.replace("%", number), (script.replace("%", number) for script in tools)
        own_out = site.job("--output", place, "--", "ln", str(site.folder / "large"), "{output}")
        tool_out = site.tool(write)
        # The worker deletes its copy within the job's time.
        times.append((own_out, tool_out, site.job("--input", place, "--", "true"), site.tool(f"{read}; rm copy")))
    peak = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{worker.pid}/status").read_text())[0]
    worker.terminate()
    worker.wait()
    own_out, tool_out, own_in, tool_in = map(statistics.median, zip(*times, strict=True))
    print(f"{storage:5} out {own_out:5.2f} s against {tool_out:5.2f} ({tool_out / own_out:4.0%}), "
          f"in {own_in:5.2f} s against {tool_in:5.2f} ({tool_in / own_in:4.0%}), worker's peak {int(peak) >> 10} MiB", flush=True)


def main() -> None:
    mib, rounds = [*map(int, sys.argv[2:]), *(1024, 5)[len(sys.argv) - 2:]]
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        site = Site(stack, Path(folder), Path(sys.argv[1]).resolve(), mib)
        compare(site, "CERN", "rucio:user.me:folder%", ("cp large cp%; sync cp%", "cp cp% copy"), rounds)
        site.tool("rm -r cp* rucio/CERN/*")
        curl = f'curl -fsL --cacert xrootd/ca.pem -H "Authorization: Bearer $(cat xrootd/token)" https://{site.door}/curl%'
        compare(site, "DOOR", "rucio:user.me:door%", (f"{curl} -T large; {curl} -I -H 'Want-Digest: adler32'", f"{curl} -o copy"), rounds)
        site.tool("rm -r xrootd/data/*")
        rclone, remote = f"{site.tools}/rclone copyto", f"\":s3,provider=Other,env_auth,endpoint='{site.s3}':bucket/rclone%\""
        compare(site, "S3", "s3://bucket/moso%", (f"{rclone} large {remote}", f"{rclone} {remote} copy"), rounds)


if __name__ == "__main__":
    main()
