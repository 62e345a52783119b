"""Starts a server in place of the script, so that signals for the script reach the server itself."""

import ctypes
import errno
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

# Seconds. Only a broken server takes this long, however busy the machine is.
PATIENCE = 180
PR_SET_PDEATHSIG = 1

# Open until the server listens on them.
reserved: list[socket.socket] = []


def reserve(port: int = 0) -> int:
    """Holds a port for a server, by default one that the system chooses.

    The system gives a bound port to nobody else, yet a server that names it may listen on it, as both sockets have
    SO_REUSEADDR. So servers that start at the same time cannot clash.
    """
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            holder.bind(("127.0.0.1", port))
            break
        except OSError as error:
            # A killed server may still be on its way out.
            if error.errno != errno.EADDRINUSE or time.monotonic() > deadline:
                raise
            time.sleep(0.05)
    reserved.append(holder)
    return int(holder.getsockname()[1])


def fork() -> bool:
    """Returns True in a child that dies with this process."""
    parent = os.getpid()
    if os.fork():
        return False
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)
    return True


def become(command: list[str], environment: dict[str, str], log: Path) -> NoReturn:
    """Replaces this process by the command. Its output goes to a file, because a full pipe would stop it."""
    with log.open("ab") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    os.chdir(log.parent)
    os.execvpe(command[0], command, {"PATH": os.environ.get("PATH", os.defpath), **environment})


def announce(port: int, attempt: Callable[[], None], logs: Path) -> None:
    """Leaves a child behind that prints the port once the attempt succeeds, or else kills this process."""
    server = os.getpid()
    if not fork():
        return
    deadline = time.monotonic() + PATIENCE
    # A server that runs as another user may not send the signal that ends this child.
    while os.getppid() == server:
        try:
            attempt()
        except Exception as error:  # noqa: BLE001 - a server that is starting fails in many ways
            if time.monotonic() > deadline:
                print(f"The server did not start: {error!r}. See the logs in {logs}.", file=sys.stderr, flush=True)
                os.kill(server, signal.SIGKILL)
                break
            time.sleep(0.1)
        else:
            print(port, flush=True)
            os._exit(0)
    os._exit(1)


def arguments(usage: str | None) -> tuple[Path, Path, int]:
    """BIN, FOLDER, which it creates, and PORT, which it reserves."""
    if len(sys.argv) not in (3, 4):
        sys.exit(usage)
    folder = Path(sys.argv[2]).resolve()
    folder.mkdir(parents=True, exist_ok=True)
    return Path(sys.argv[1]).resolve(), folder, reserve(int(sys.argv[3]) if len(sys.argv) > 3 else 0)
