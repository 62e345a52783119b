"""The variables, the working folder and the user's own modules, which a call finds on its worker."""

from __future__ import annotations

import functools
import json
import os
import site
import sys
from collections.abc import Callable, Mapping
from types import ModuleType

from .pickles import PYTHON, Classes, dumps


class Setup:
    """What an executor's functions find around them on a worker."""

    def __init__(self, env: Mapping[str, str], cwd: str | os.PathLike[str] | None) -> None:
        for name, value in env.items():
            if not isinstance(name, str) or not isinstance(value, str):
                raise TypeError(f"env must map strings to strings, not {name!r} to {value!r}")
        self.env, self.cwd = dict(env), None if cwd is None else os.path.abspath(cwd)
        self.last: tuple[object, bytes] = (None, b"")
        # How many modules there were, and the user's own among them with their specifications, which a reload replaces.
        self.modules: tuple[int, dict[str, object]] = (0, {})
        self.executor = b""

    def folder(self) -> str:
        return self.cwd or os.getcwd()

    def follow_reloads(self) -> None:
        """After a reload, this executor takes a new name, so that workers look for changed modules."""
        count, own = self.modules
        is_reloaded = any(spec_of(sys.modules.get(name)) is not spec for name, spec in own.items())
        if is_reloaded or not self.executor:
            self.executor = os.urandom(8).hex().encode()
        if is_reloaded or count != len(sys.modules):
            modules = sys.modules.copy()
            self.modules = (len(modules), {name: spec for name, module in modules.items() if is_own(spec := spec_of(module))})

    def head(self) -> bytes:
        """It follows changes of the working folder and of the module path."""
        self.follow_reloads()
        now = (self.folder(), list(sys.path), self.executor)
        before, head = self.last
        if before != now:
            setup = {"python": PYTHON, "env": self.env, "cwd": now[0], "needs_cwd": self.cwd is not None, "path": own_folders()}
            head = b"%b\n%b\n" % (json.dumps(setup, sort_keys=True).encode(), self.executor)
            self.last = (now, head)
        return head

    def of_function(self, function: Callable[..., object], classes: Classes | None = None) -> bytes:
        if not callable(function):
            raise TypeError(f"{type(function).__name__!r} object is not callable")
        return self.head() + dumps(function, classes)


def own_folders() -> list[str]:
    """Where the user's modules are. A worker has its own installed packages."""
    installed = {*site.getsitepackages(), site.getusersitepackages()}
    library = os.path.dirname(os.__file__)
    folders = (os.path.abspath(folder) for folder in sys.path if isinstance(folder, str))
    own = (folder for folder in folders if folder not in installed and not f"{folder}/".startswith(f"{library}/"))
    return list(dict.fromkeys(folder for folder in own if os.path.exists(folder)))


def spec_of(module: object) -> object:
    # Lazy modules would load at the first look at an attribute.
    return object.__getattribute__(module, "__dict__").get("__spec__") if issubclass(type(module), ModuleType) else None


@functools.cache
def installed_folders() -> tuple[str, ...]:
    folders = (os.path.dirname(os.__file__), *site.getsitepackages(), site.getusersitepackages())
    return tuple(f"{folder}/" for folder in folders)


def is_own(spec: object) -> bool:
    """Whether this specifies a module that the user may edit."""
    file = getattr(spec, "origin", None)
    return isinstance(file, str) and file.endswith(".py") and not file.startswith(installed_folders())
