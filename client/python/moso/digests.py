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

import cloudpickle

from .pickles import PLAIN, PROTOCOL


class Digest:
    def __init__(self) -> None:
        self.hash = hashlib.sha256()

    def value(self) -> bytes:
        return self.hash.digest()

    def add(self, value: object) -> None:
        self.hash.update(Walk().of(value))


class Walk:
    """Looks at each object once, however many others refer to it."""

    def __init__(self) -> None:
        # By `id`, with the object, so that no other gets that. One that contains the current object has only its depth.
        self.seen: dict[int, tuple[bytes, object]] = {}
        self.depth = 0

    def of(self, value: object) -> bytes:
        kind = type(value)
        if isinstance(value, (bytes, bytearray)):
            return b"b" + hashlib.sha256(value).digest()
        if kind in PLAIN:
            # Unlike repr, hex has no limit on the number of digits.
            text = hex(value) if isinstance(value, int) and kind is int else repr(value)
            return text.encode(errors="backslashreplace") + b","
        if id(value) not in self.seen:
            self.seen[id(value)] = (b"@%d," % self.depth, value)
            self.depth += 1
            whole = hashlib.sha256(f"{kind.__qualname__}(".encode())
            for part in self.parts(value):
                whole.update(self.of(part))
            self.depth -= 1
            self.seen[id(value)] = (b"(" + whole.digest(), value)
        return self.seen[id(value)][0]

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
            return [cloudpickle.dumps(value, PROTOCOL)]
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
        own = {name: own for name, own in members.items() if isinstance(own, types.FunctionType) or not is_added(name)}
        return [value.__qualname__, value.__bases__, sorted(own.items(), key=lambda item: item[0])]
    used = {name: value.__globals__[name] for name in sorted(names(value.__code__)) if name in value.__globals__}
    cells = [content(cell) for cell in value.__closure__ or ()]
    return [value.__code__, value.__defaults__, value.__kwdefaults__, cells, used, vars(value)]


def is_added(name: str) -> bool:
    """Whether Python or its decorators give a class this attribute. Some of these have addresses."""
    return (name.startswith("_") and name.endswith("_")) or name.startswith("_abc_")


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
