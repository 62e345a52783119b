"""Becomes a container's process: mounts, root, user and capabilities as the JSON argument says."""

import ctypes
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

PR_CAPBSET_DROP = 24
PR_SET_NO_NEW_PRIVS = 38
CAPABILITIES = {"CHOWN": 0, "DAC_OVERRIDE": 1}


def mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", *arguments], check=True)


def prctl(option: int, value: int) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(option, value, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), f"prctl {option} {value}")


def main() -> None:
    spec = json.loads(sys.argv[1])
    root = Path(spec["root"])
    devices = [(f"/dev/{name}", f"/dev/{name}", False) for name in ("null", "zero", "random", "urandom")]
    mount("--bind", root, root)
    for source, target, read_only in [*spec["mounts"], *devices]:
        place = root / target.lstrip("/")
        (place if Path(source).is_dir() else place.parent).mkdir(parents=True, exist_ok=True)
        if not place.exists():
            place.touch()
        mount("--bind", "-o", "ro" if read_only else "rw", source, place)
    (root / "proc").mkdir(exist_ok=True)
    mount("-t", "proc", "proc", root / "proc")
    mount("-o", "remount,bind,ro", root)

    kept = {CAPABILITIES[name] for name in spec["capabilities"]}
    for capability in set(range(int(Path("/proc/sys/kernel/cap_last_cap").read_text()) + 1)) - kept:
        prctl(PR_CAPBSET_DROP, capability)
    prctl(PR_SET_NO_NEW_PRIVS, 1)
    # Python ignores these, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    # It imports a module, which it could not find later.
    path = os.get_exec_path(spec["env"])
    os.chroot(root)
    os.setgroups(spec["groups"])
    os.setgid(spec["groups"][0])
    os.setuid(spec["user"])
    os.chdir(spec["folder"])
    program = next(file for folder in path if (file := Path(folder, spec["command"][0])).exists())
    os.execve(program, spec["command"], spec["env"])


main()
