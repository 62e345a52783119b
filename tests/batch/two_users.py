"""Two unprivileged users with umask 077 follow the README and the tutorial on one cluster, and run their own workers in Slurm.

usage: tests/batch/slurm run python3 tests/batch/two_users.py DIRECTORY     DIRECTORY has the program moso
"""

from __future__ import annotations

import json
import os
import pwd
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
# `tests/batch/slurm` ends all processes, and discards this file system.
WORK = Path("/run/batch")
TIMEOUT_S = 300


class User:
    def __init__(self, name: str, account: str) -> None:
        self.name, self.account, self.home = name, pwd.getpwnam(account), WORK / name
        self.home.mkdir(mode=0o700)
        os.chown(self.home, self.account.pw_uid, self.account.pw_gid)

    def start(self, line: str) -> subprocess.Popen[str]:
        env = {"HOME": str(self.home), "XDG_RUNTIME_DIR": str(self.home), "SLURM_CONF": os.environ["SLURM_CONF"]}
        env |= {"USER": self.account.pw_name, "PATH": f"{WORK}/bin:/usr/bin:/bin"}
        identity = ["setpriv", f"--reuid={self.account.pw_uid}", f"--regid={self.account.pw_gid}", "--clear-groups"]
        command = [*identity, "bash", "-c", f"umask 077; exec 2>&1; {line}"]
        return subprocess.Popen(command, cwd=self.home, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)

    def run(self, line: str, succeeds: bool | None = True) -> str:
        process = self.start(line)
        printed = process.communicate(timeout=TIMEOUT_S)[0]
        assert succeeds in (None, process.returncode == 0), f"{self.name}$ {line}\n{printed}"
        return printed

    def words(self, printed: str) -> list[str]:
        """Leaves out IDs, and what a task waits for at the moment."""
        text = re.sub(r"\d{13,}", "ID", printed.replace(str(self.home), "/home/ann"))
        return re.sub(r"(?m)^moso: (it |job ID will wait).*", "", text).split()

    def follow(self, page: str) -> None:
        workers = []
        for command, shown in steps(page):
            if command.endswith("&"):
                workers.append(self.start(f"exec {command[:-1]}"))
                continue
            printed = self.run(command, None)
            assert self.words(printed) == self.words(shown), f"{self.name}$ {command}\n{printed}"
        for worker in workers:
            worker.terminate()
            worker.wait(TIMEOUT_S)

    def work(self) -> None:
        self.follow("README.md")
        self.follow("client/docs/tutorial.md")
        self.start("exec moso provision slurm --queue EXAMPLE --time 30m --cores 2 --memory 1G --interval 5s > provision.log 2>&1")
        submit = "moso submit --queue EXAMPLE --here --count 6 --stdout batch/ --wait"
        self.run(f"{submit} -- sh -c 'echo $(id -un) ${{SLURM_JOB_ID:+Slurm}}'")
        assert self.run("cat batch/*").split() == [self.account.pw_name, "Slurm"] * 6
        assert self.run("find counts all fits batch -perm /077") == ""


def steps(page: str) -> Iterator[tuple[str, str]]:
    for block in re.findall(r"```console\n(.*?)```", (CHECKOUT / page).read_text(), re.DOTALL):
        for step in re.split(r"(?m)^\$ ", block.replace("\\\n", ""))[1:]:
            command, _, shown = step.partition("\n")
            yield command, shown


def check_apart(address: str, user: User, other: User) -> None:
    jobs = json.loads(other.run(f"moso --json jobs --owner {other.name} --limit 2000"))
    assert len(jobs) > 1000 and all(job["worker"].startswith(f"{other.name}:") for job in jobs)
    job = json.loads(other.run("moso --json job hello:19"))
    assert "Hello" in job["output"]
    token = next(user.home.glob(".local/state/moso/**/token"))
    for moso in ("moso", f"moso --connect {address} --ca ca.pem --token-file {token}"):
        assert "may take only" in user.run(f"{moso} worker --queue EXAMPLE --owner {other.name}", False)
        assert "Hello" not in user.run(f"{moso} logs {job['job_id']}")
        user.run(f"{moso} job {job['job_id']} --body", False)
        user.run(f"{moso} retry {job['task_id']} --finished -- id", False)
    for command in ("cat", "touch"):
        line = f"moso submit --queue EXAMPLE --max-attempts 1 --wait -- {command} {other.home}/all/0.txt"
        assert f"under the account {user.account.pw_name}" in user.run(line, False)


def main() -> None:
    shutil.copy(Path(sys.argv[1], "moso"), WORK / "bin")
    operator, users = User("olga", "root"), [User("ann", "games"), User("bob", "man")]
    cluster = operator.start("exec moso up --data cluster > up.log 2>&1")
    while "Ctrl-C" not in operator.run("cat up.log", None):
        assert cluster.poll() is None, operator.run("cat up.log")
        time.sleep(0.2)
    operator.run("moso queue create EXAMPLE && moso user set '*' own_workers=EXAMPLE")
    address = re.findall(r"127\.0\.0\.1:\d+", operator.run("moso cluster"))[0]
    for user in users:
        operator.run(f"moso token create --ca-dir cluster/ca --user {user.name} --file {user.name}.token")
        operator.run(f"install -m 600 -o {user.account.pw_name} {user.name}.token cluster/ca/ca.pem {user.home}")
        user.run(f"moso login {address} --ca ca.pem --token-file {user.name}.token")
    with ThreadPoolExecutor() as pool:
        list(pool.map(User.work, users))
    check_apart(address, *users)
    check_apart(address, *reversed(users))
    print("both users have run only their own jobs, and cannot reach each other's")


if __name__ == "__main__":
    main()
