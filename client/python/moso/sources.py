"""The user's own modules, which calls get as they were at their submission."""

from __future__ import annotations

import ast
import base64
import contextlib
import functools
import hashlib
import importlib.machinery
import importlib.util
import json
import os
import site
import sys
import zlib
from collections.abc import Iterable, Iterator
from importlib.machinery import ModuleSpec
from types import ModuleType

IMPORTERS = ("import_module", "__import__")
# Maximum size of the compressed copies of all modules, which travel with each function.
COPIES_BYTES_MAX = 48 << 10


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


def find(name: str) -> ModuleSpec | None:
    """Without importing anything."""
    if isinstance(spec := spec_of(sys.modules.get(name)), ModuleSpec):
        return spec
    with contextlib.suppress(ImportError, ValueError, KeyError):
        if "." not in name:
            return importlib.util.find_spec(name)
        package, _, last = name.rpartition(".")
        if (spec := find(package)) and spec.submodule_search_locations:
            # By its whole name, a folder without `__init__.py` would want its package imported.
            return importlib.machinery.PathFinder.find_spec(last, list(spec.submodule_search_locations))
    return None


def module_names(constants: Iterable[object], package: str) -> Iterator[str]:
    """Those that one of the `IMPORTERS` may be given."""
    for text in constants:
        if isinstance(text, (tuple, frozenset)):
            yield from module_names(text, package)
        elif isinstance(text, str) and text.replace(".", "").isidentifier():
            with contextlib.suppress(ImportError):
                yield importlib.util.resolve_name(text, package)


def imports(tree: ast.AST, package: str) -> Iterator[str]:
    """Names that may be modules."""
    nodes = list(ast.walk(tree))
    if any(getattr(node, "id", getattr(node, "attr", None)) in IMPORTERS for node in nodes):
        yield from module_names((node.value for node in nodes if isinstance(node, ast.Constant)), package)
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with contextlib.suppress(ImportError):
                module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
                yield from (f"{module}.{alias.name}" for alias in node.names)


class Sources:
    """Reads each file once."""

    def __init__(self) -> None:
        # By name: the digest of its code, and what it imports.
        self.read: dict[str, tuple[bytes, set[str]]] = {}
        self.digests: dict[frozenset[str], bytes] = {}
        # The content of the own ones, with a character for each byte.
        self.texts: dict[str, str] = {}

    def snapshot(self) -> dict[str, object]:
        """The own modules that were read, as the worker's `provenance.py` expects them."""
        digests = {name: code.hex() for name, (code, _) in self.read.copy().items() if code}
        if not digests:
            return {}
        copies = base64.b64encode(zlib.compress(json.dumps(self.texts.copy(), sort_keys=True).encode())).decode()
        return {"modules": digests, **({"copies": copies} if len(copies) <= COPIES_BYTES_MAX else {})}

    def digest(self, names: Iterable[str]) -> bytes:
        """Of the own ones among these modules, and among all that those import. Comments and layout do not count."""
        if (roots := frozenset(names)) not in self.digests:
            found: dict[str, bytes] = {}
            left = set(roots)
            while left:
                name = left.pop()
                found[name], more = self.module(name)
                left |= more - found.keys()
            self.digests[roots] = hashlib.sha256(repr(sorted(item for item in found.items() if item[1])).encode()).digest()
        return self.digests[roots]

    def module(self, name: str) -> tuple[bytes, set[str]]:
        if name not in self.read:
            spec, package = find(name), name.rpartition(".")[0]
            code, more = b"", {package} - {""}
            if spec and spec.origin and is_own(spec):
                with contextlib.suppress(OSError, SyntaxError, ValueError), open(spec.origin, "rb") as file:
                    tree = ast.parse(code := file.read())
                    self.texts[name] = code.decode("latin-1")
                    code = ast.dump(tree).encode()
                    more.update(imports(tree, name if spec.submodule_search_locations else package))
            self.read[name] = (code and hashlib.sha256(code).digest(), more)
        return self.read[name]
