"""The user's own modules, which workers import from the files as they are then."""

from __future__ import annotations

import ast
import contextlib
import hashlib
import importlib.machinery
import importlib.util
import sys
from collections.abc import Iterable, Iterator
from importlib.machinery import ModuleSpec

from .surroundings import is_own, spec_of

IMPORTERS = ("import_module", "__import__")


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
                    code = ast.dump(tree).encode()
                    more.update(imports(tree, name if spec.submodule_search_locations else package))
            self.read[name] = (code and hashlib.sha256(code).digest(), more)
        return self.read[name]
