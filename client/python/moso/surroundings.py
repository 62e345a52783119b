"""The interpreter, the variables, the working directory and the user's own modules, which a call finds on its worker."""

from __future__ import annotations

import json
import os
import shutil
import site
import sys
from collections.abc import Callable, Mapping

from . import _native
from .options import Path
from .pickles import PYTHON, Classes, Imports, dumps
from .sources import Sources, is_own, spec_of


class Setup:
    """What an executor's functions find around them on a worker."""

    def __init__(self, env: Mapping[str, str], cwd: Path | None, python: Path | None, here: bool | None) -> None:
        for name, value in env.items():
            if not isinstance(name, str) or not isinstance(value, str):
                raise TypeError(f"env must map strings to strings, not {name!r} to {value!r}")
        self.env, self.cwd = dict(env), None if cwd is None else os.path.abspath(cwd)
        self.here = bool(_native.here_by_default() if here is None else here)
        python = sys.executable if self.here and python is None else python
        self.interpreter = None if python is None else find_interpreter(os.fspath(python))
        # Unlike `env`, these may differ when a named map is resumed.
        self.inherited: dict[str, str] = {}
        if self.interpreter:
            self.inherited = _native.inherited_variables(self.env) if self.here else variables_of(self.interpreter)
        self.account = _native.unix_account()
        self.last: tuple[object, bytes] = (None, b"")
        # How many modules there were, and the user's own among them with their specifications, which a reload replaces.
        self.modules: tuple[int, dict[str, object]] = (0, {})
        self.executor = b""
        # Where modules are found, the modules that calls have needed so far, and the imports that have led to them.
        self.needed: tuple[object, Sources, set[object]] = (None, Sources(), set())

    def folder(self) -> str:
        return self.cwd or os.getcwd()

    def follow_reloads(self) -> None:
        """After a reload, this executor takes a new name, so that workers look for changed modules."""
        count, own = self.modules
        is_reloaded = any(spec_of(sys.modules.get(name)) is not spec for name, spec in own.items())
        if is_reloaded or not self.executor:
            self.executor = new_name()
        if is_reloaded or count != len(sys.modules):
            modules = sys.modules.copy()
            self.modules = (len(modules), {name: spec for name, module in modules.items() if is_own(spec := spec_of(module))})

    def sources(self, places: object, imports: Imports) -> Sources:
        """Those of earlier calls stay, because a worker starts another interpreter whenever the setup differs."""
        if self.needed[0] != places:
            self.needed = (places, Sources(), set())
        _, sources, known = self.needed
        for key in imports.keys() - known:
            from .digests import modules

            function = imports[key]
            sources.digest(modules(function, []) if function else [str(key)])
            known.add(key)
        return sources

    def head(self, imports: Imports) -> bytes:
        """It follows changes of the working folder and of the module path."""
        self.follow_reloads()
        places = (self.folder(), list(sys.path), self.executor)
        sources = self.sources(places, imports)
        now = (places, len(sources.read))
        before, head = self.last
        if before != now:
            head = self.encode(sources.snapshot(), self.executor)
            self.last = (now, head)
        return head

    def encode(self, modules: dict[str, object], executor: bytes) -> bytes:
        setup = {
            **({"python": PYTHON} if self.interpreter is None else {"interpreter": self.interpreter, "version": PYTHON}),
            "env": {**self.inherited, **self.env},
            "inherits": self.here,
            **({"account": self.account} if self.here else {}),
            "cwd": self.folder(),
            "needs_cwd": self.here or self.cwd is not None,
            "path": own_folders(),
            "modules": {},
            **modules,
        }
        return b"%b\n%b\n" % (json.dumps(setup, sort_keys=True).encode(), executor)

    def of_function(
        self,
        function: Callable[..., object],
        classes: Classes | None = None,
        modules: dict[str, object] | None = None,
        imports: Imports | None = None,
    ) -> bytes:
        """`modules` is a named map's snapshot of the user's modules, and `imports` has those of the arguments."""
        if not callable(function):
            raise TypeError(f"{type(function).__name__!r} object is not callable")
        imports = {} if imports is None else imports
        pickled = dumps(function, classes, imports)
        return (self.encode(modules, new_name()) if modules else self.head(imports)) + pickled


def new_name() -> bytes:
    return os.urandom(8).hex().encode()


def find_interpreter(given: str) -> str:
    """Makes the path absolute. Resolving symbolic links would leave the virtual environment."""
    path = os.path.expanduser(given)
    if os.path.isdir(path):
        path = os.path.join(path, "bin", "python")
    found = path if os.sep in path else shutil.which(path)
    if not found:
        advice = "pass sys.executable, or the path of an interpreter or a virtual environment"
        raise ValueError(f"python={given!r} is not a program on the PATH: {advice}")
    return os.path.abspath(found)


def variables_of(interpreter: str) -> dict[str, str]:
    """Makes an interpreter find its own packages instead of the worker's. Python treats an empty variable as unset."""
    if interpreter != os.path.abspath(sys.executable):
        return {"PYTHONPATH": "", "PYTHONHOME": "", "PYTHONNOUSERSITE": "1"}
    return {
        "PYTHONPATH": os.pathsep.join(os.path.abspath(own) for own in os.environ.get("PYTHONPATH", "").split(os.pathsep) if own),
        "PYTHONHOME": os.environ.get("PYTHONHOME", ""),
        "PYTHONNOUSERSITE": "" if site.ENABLE_USER_SITE else "1",
        "PYTHONUSERBASE": site.getuserbase(),
    }


def own_folders() -> list[str]:
    """Where the user's modules are. A worker has its own installed packages."""
    installed = {*site.getsitepackages(), site.getusersitepackages()}
    library = os.path.dirname(os.__file__)
    folders = (os.path.abspath(folder) for folder in sys.path if isinstance(folder, str))
    own = (folder for folder in folders if folder not in installed and not f"{folder}/".startswith(f"{library}/"))
    return list(dict.fromkeys(folder for folder in own if os.path.exists(folder)))
