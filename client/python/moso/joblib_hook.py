"""Tells joblib of the back end "moso" without importing it, which takes several times as long as moso. It has no entry points."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from types import ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec


def register(joblib: ModuleType) -> None:
    # The user may have a module of that name.
    if hasattr(joblib, "register_parallel_backend"):
        # It registers itself, because it may be what is importing joblib.
        importlib.import_module(".joblib_backend", __package__)


class Loader:
    """Stands for joblib's own loader until that has run."""

    def __init__(self, own: Any) -> None:
        self.own = own

    def __getattr__(self, name: str) -> Any:
        return getattr(self.own, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self.own
        self.own.exec_module(module)
        register(module)


class Finder:
    """It stays for good: another thread's import could miss a finder if the list became shorter."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name != "joblib":
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec: Any = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                spec.loader = spec.loader and Loader(spec.loader)
                found: ModuleSpec = spec
                return found
        return None


def install() -> None:
    if joblib := sys.modules.get("joblib"):
        register(joblib)
    else:
        sys.meta_path.insert(0, Finder())
