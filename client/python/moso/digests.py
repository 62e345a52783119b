"""Tells whether a named map is given the same function and arguments as before.

Pickles would not do. They differ from one process to the next in the order of sets, in the numbers of classes, and in the names of a
notebook's files.
"""

from __future__ import annotations

import copyreg
import functools
import hashlib
import sys
import types
from collections.abc import Callable, Iterable
from typing import Any, cast

import cloudpickle

from .pickles import PLAIN, PROTOCOL, is_own

PART_BYTES = 16


class Digest:
    def __init__(self, fixed: dict[str, object]) -> None:
        """`fixed`: what all calls have in common, by the words that say that it differs."""
        self.fixed = {words: hashlib.sha256(Walk().of(value)).digest()[:PART_BYTES] for words, value in fixed.items()}
        self.hash = hashlib.sha256()

    def value(self) -> bytes:
        return b"".join([*self.fixed.values(), self.hash.digest()])

    def add(self, arguments: object) -> None:
        self.hash.update(Walk().of(arguments))

    def difference(self, before: bytes) -> str:
        """Says what an earlier `value` was made of, if it is not this one."""
        parts = enumerate(self.fixed.items())
        return " and ".join(words for at, (words, own) in parts if not before.startswith(own, at * PART_BYTES)) or "other arguments"


class Walk:
    """Looks at each object once, however many others refer to it."""

    def __init__(self) -> None:
        # By `id`, with the object, so that no other gets that. One that contains the current object has only its depth.
        self.seen: dict[int, tuple[bytes, object]] = {}
        self.depth = 0

    @functools.cached_property
    def imported(self) -> Walk:
        return ImportedWalk()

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
            members = {name: own for name, own in vars(value).items() if not is_added(name)} if travels(value) else {}
            return [value.__name__, members]
        if isinstance(value, types.CodeType):
            return [value.co_code, value.co_consts, value.co_names, value.co_varnames]
        if isinstance(value, (types.FunctionType, type)):
            module = home(value)
            if module is None or travels(module):
                return definition(value, lambda _: True)
            return [self.imported.of(value)]
        try:
            reduce = copyreg.dispatch_table.get(kind)
            reduced = reduce(value) if reduce else value.__reduce_ex__(4)
        except Exception:
            return [cloudpickle.dumps(value, PROTOCOL)]
        if isinstance(reduced, str):
            return [reduced, self.imported.of(wrapped(value))]
        return [*reduced[:3], *(list(items or ()) for items in reduced[3:5])]


class ImportedWalk(Walk):
    """Of what workers import, the code and the constants of the user's own modules count, and the names of others."""

    def parts(self, value: Any) -> Any:
        if isinstance(value, (types.FunctionType, type)):
            # A decorator copies `__module__` to its own function.
            module = value.__module__ if isinstance(value, type) else value.__globals__.get("__name__", "")
            inner = definition(value, is_constant) if is_own(sys.modules.get(module)) else wrapped(value)
            return [value.__module__, value.__qualname__, inner]
        return [inner] if (inner := wrapped(value)) else super().parts(value)


def wrapped(value: object) -> object:
    """The function under a decorator such as `functools.cache`."""
    try:
        return object.__getattribute__(value, "__dict__").get("__wrapped__")
    except AttributeError:
        return None


def home(value: types.FunctionType | type) -> types.ModuleType | None:
    """The module from which a worker can import it."""
    module = sys.modules.get(value.__module__) if value.__module__ != "__main__" else None
    found: object = module
    for name in value.__qualname__.split("."):
        found = getattr(found, name, None)
    return module if found is value or (isinstance(value, type) and value.__module__ == "builtins") else None


def travels(module: types.ModuleType) -> bool:
    name, registered = module.__name__, cloudpickle.list_registry_pickle_by_value()
    return name not in sys.modules or any(f"{name}.".startswith(f"{package}.") for package in registered)


def is_constant(value: object) -> bool:
    """Other variables may be caches, locks and the like, and `None` may stand for one that is not made yet."""
    if type(value) in (tuple, frozenset):
        return all(map(is_constant, cast(Iterable[object], value)))
    is_code = issubclass(type(value), (types.FunctionType, type, types.ModuleType)) or wrapped(value) is not None
    return is_code or (value is not None and type(value) in PLAIN)


def definition(value: types.FunctionType | type, counts: Callable[[object], bool]) -> list[object]:
    """The code of a function or class, and those of its variables that count."""
    if isinstance(value, type):
        members = {name: getattr(own, "__func__", getattr(own, "fget", own)) for name, own in vars(value).items()}
        used = {name: own for name, own in members.items() if isinstance(own, types.FunctionType) or not is_added(name)}
        fixed: object = (value.__qualname__, value.__bases__)
    else:
        code, fixed = value.__code__, value.__code__
        used = {name: value.__globals__[name] for name in names(code, "LOAD_GLOBAL", "LOAD_NAME") if name in value.__globals__}
        used.update(zip(code.co_freevars, map(content, value.__closure__ or ())))
        used.update({f"={name}": own for name, own in [*enumerate(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).items()]})
        used.update({f".{name}": own for name, own in vars(value).items()})
        used.update(attributes(used.values(), names(code, "LOAD_ATTR", "LOAD_METHOD")))
    return [fixed, sorted(((name, own) for name, own in used.items() if counts(own)), key=lambda item: item[0])]


def attributes(values: Iterable[object], wanted: set[str]) -> dict[str, object]:
    """What code may read of the user's own modules among these values, such as `cuts.MASS`."""
    found: dict[str, object] = {}
    left = list(values)
    while left:
        if is_own(module := left.pop()):
            members = vars(module)
            more = {f"{members['__name__']}.{name}": members[name] for name in wanted & members.keys()}
            more = {name: own for name, own in more.items() if name not in found and is_constant(own)}
            found.update(more)
            left += more.values()
    return found


def is_added(name: str) -> bool:
    """Whether Python or its decorators give a class this attribute. Some of these have addresses."""
    return (name.startswith("_") and name.endswith("_")) or name.startswith("_abc_")


def names(code: types.CodeType, *operations: str) -> set[str]:
    """The names that code uses in these operations."""
    import dis

    own = {step.argval for step in dis.get_instructions(code) if step.opname in operations}
    return own.union(*(names(inner, *operations) for inner in code.co_consts if isinstance(inner, types.CodeType)))


def content(cell: types.CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return None
