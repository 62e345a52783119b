"""Tells whether a named map is given the same function and arguments as before.

Pickles would not do. They differ from one process to the next in the order of sets, in the numbers of classes, and in the names of a
notebook's files.
"""

from __future__ import annotations

import copyreg
import hashlib
import sys
import types
from typing import Any

from .pickles import PLAIN, dumps


class Digest:
    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        # The objects that contain the current one, with their depth.
        self.around: dict[int, int] = {}

    def value(self) -> bytes:
        return self.hash.digest()

    def add(self, value: object) -> None:
        kind = type(value)
        if isinstance(value, (bytes, bytearray)):
            self.hash.update(b"b%d:" % len(value))
            self.hash.update(value)
        elif kind in PLAIN:
            # Unlike repr, hex has no limit on the number of digits.
            text = hex(value) if isinstance(value, int) and kind is int else repr(value)
            self.hash.update(text.encode(errors="backslashreplace") + b",")
        elif id(value) in self.around:
            self.hash.update(b"@%d," % self.around[id(value)])
        else:
            self.around[id(value)] = len(self.around)
            self.hash.update(f"{kind.__qualname__}(".encode())
            for part in self.parts(value):
                self.add(part)
            self.hash.update(b")")
            del self.around[id(value)]

    def of(self, value: object) -> bytes:
        inner = Digest()
        inner.around = self.around
        inner.add(value)
        return inner.value()

    def parts(self, value: Any) -> Any:
        kind = type(value)
        if kind in (list, tuple):
            return value
        if kind is dict:
            return value.items()
        if kind in (set, frozenset):
            return sorted(map(self.of, value))
        if isinstance(value, types.ModuleType):
            return [value.__name__]
        if isinstance(value, types.CodeType):
            return [value.co_code, value.co_consts, value.co_names, value.co_varnames]
        if isinstance(value, (types.FunctionType, type)):
            return [value.__module__, value.__qualname__] if is_importable(value) else definition(value)
        try:
            reduce = copyreg.dispatch_table.get(kind)
            reduced = reduce(value) if reduce else value.__reduce_ex__(4)
        except Exception:
            return [dumps(value)]
        if isinstance(reduced, str):
            return [reduced]
        return [*reduced[:3], *(list(items or ()) for items in reduced[3:5])]


def is_importable(value: types.FunctionType | type) -> bool:
    found: object = sys.modules.get(value.__module__) if value.__module__ != "__main__" else None
    for name in value.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is value or (isinstance(value, type) and value.__module__ == "builtins")


def definition(value: types.FunctionType | type) -> list[object]:
    """Of a function or class that travels by value."""
    if isinstance(value, type):
        members = {name: getattr(own, "__func__", getattr(own, "fget", own)) for name, own in vars(value).items()}
        # The rest is what Python and its decorators add, some of which has addresses.
        own = {name: own for name, own in members.items() if isinstance(own, types.FunctionType) or not name.startswith("_")}
        return [value.__qualname__, value.__bases__, sorted(own.items(), key=lambda item: item[0])]
    used = {name: value.__globals__[name] for name in sorted(names(value.__code__)) if name in value.__globals__}
    cells = [content(cell) for cell in value.__closure__ or ()]
    return [value.__code__, value.__defaults__, value.__kwdefaults__, cells, used]


def names(code: types.CodeType) -> set[str]:
    """The global variables that code reads."""
    import dis

    own = {step.argval for step in dis.get_instructions(code) if step.opname in ("LOAD_GLOBAL", "LOAD_NAME")}
    return own.union(*(names(inner) for inner in code.co_consts if isinstance(inner, types.CodeType)))


def content(cell: types.CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return None
