"""Gives calls the user's modules as they were submitted, and finds out which packages they have imported.

A report follows the pickle in a value, where readers that do not know it ignore it. It is JSON, followed by its length in four
bytes (little-endian) and the letter R. A pickle itself ends with a full stop.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.machinery
import json
import os
import sys
from typing import Any

STANDARD_LIBRARY = os.path.dirname(os.__file__)


def lines(*paths: str) -> list[str]:
    """Reads the first of these files that exists."""
    for path in paths:
        with contextlib.suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
            return file.read().splitlines()
    return []


@functools.cache
def distributions(directory: str) -> dict[str, str]:
    """The paths of the installed distributions' metadata, by name. `importlib.metadata` would read all of it, which is slow."""
    entries = (os.path.splitext(entry) for entry in os.listdir(directory) if entry.endswith((".dist-info", ".egg-info")))
    return {stem.partition("-")[0].lower(): f"{directory}/{stem}{suffix}" for stem, suffix in entries}


@functools.cache
def providers(directory: str) -> dict[str, str]:
    """The distribution of each top-level module, such as scikit_learn for sklearn."""
    return {
        line.partition("/")[0].partition(".")[0]: name
        for name, path in distributions(directory).items()
        for line in lines(f"{path}/top_level.txt", f"{path}/RECORD")
    }


def version_of(module: str) -> dict[str, str]:
    """The name and version of the distribution that an imported top-level module belongs to, if there is one."""
    with contextlib.suppress(AttributeError, LookupError, TypeError, OSError):
        # Lazy modules would load at the first look at an attribute.
        attributes = object.__getattribute__(sys.modules[module], "__dict__")
        directory = os.path.dirname(attributes["__file__"])
        directory = os.path.dirname(directory) if "__path__" in attributes else directory
        if directory != STANDARD_LIBRARY:
            name = module.lower() if module.lower() in distributions(directory) else providers(directory)[module]
            path = distributions(directory)[name]
            for line in lines(f"{path}/METADATA", f"{path}/PKG-INFO", path):
                if line.startswith("Version:"):
                    return {name: line.removeprefix("Version:").strip()}
    return {}


def digest_of(path: str) -> str:
    """Must agree with `Sources.module` in the Python package."""
    import ast
    import hashlib

    with open(path, "rb") as file:
        return hashlib.sha256(ast.dump(ast.parse(file.read())).encode()).hexdigest()


class CopyLoader(importlib.machinery.SourceFileLoader):
    """Loads a module from its copy, under the name of its file."""

    source: bytes

    def get_code(self, fullname: str) -> Any:
        return compile(self.source, self.path, "exec", dont_inherit=True)


class Provenance:
    def __init__(self, expected: dict[str, str], copies: str | None) -> None:
        """`expected` has the digests that the user's modules had at the submission, and `copies` their text if it was small."""
        self.expected = expected
        self.copies: dict[str, str] = {}
        if copies:
            import base64
            import zlib

            self.copies = json.loads(zlib.decompress(base64.b64decode(copies)))
        self.modules = set(sys.modules)
        self.packages: dict[str, str] = {}
        # The executors that have been told of all these packages.
        self.informed: set[bytes] = set()
        if expected:
            sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        """Without a copy, the file is checked at the time of its import, because it may be edited while the call runs."""
        if name not in self.expected:
            return None
        finders = [finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(finder, "find_spec")]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        if not spec or not spec.origin or not isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            return None
        if name in self.copies:
            spec.loader = CopyLoader(name, spec.origin)
            spec.loader.source = self.copies[name].encode("latin-1")
            return spec
        # The import itself reports a file that cannot be read.
        with contextlib.suppress(OSError, SyntaxError, ValueError):
            if digest_of(spec.origin) != self.expected[name]:
                # Not an ImportError, which the importer might take for a missing optional module.
                advice = "restore it, or reload it and submit the call again"
                raise RuntimeError(f"{spec.origin} has changed since the call was submitted, and the call has no copy: {advice}")
        return None

    def report(self, executor: bytes) -> bytes:
        """An executor is told of the packages only when there are new ones."""
        if len(sys.modules) != len(self.modules):
            known, self.modules = self.modules, set(sys.modules)
            for name in self.modules - known:
                if "." not in name and not name.startswith("_") and (found := version_of(name)):
                    self.packages.update(found)
                    self.informed.clear()
        packages = {} if executor in self.informed else self.packages
        self.informed.add(executor)
        if not packages:
            return b""
        fields = {"python": sys.executable, "executor": executor.decode(), "packages": packages}
        report = json.dumps(fields).encode()
        return report + len(report).to_bytes(4, "little") + b"R"
