"""Tells whether a named map is given the same function and arguments as before.

Pickles would not do. They differ from one process to the next in the order of sets, in the numbers of classes, and in the names of a
notebook's files.
"""

from __future__ import annotations

import copyreg
import enum
import hashlib
import sys
import types
from collections.abc import Iterator
from typing import Any

import cloudpickle

from .pickles import PLAIN, PROTOCOL, Classes
from .sources import IMPORTERS, Sources, find, module_names

PART_BYTES = 16


class Digest:
    def __init__(self, name: str, fixed: dict[str, object]) -> None:
        """`fixed`: what all calls of the map have in common, by the words that say that it differs."""
        self.sources, self.classes = Sources(), Classes(name)
        # Those that travel by value count by their names, and each once by its definition. As they refer to their members and
        # these to them, a digest would otherwise depend on the order in which a set is read.
        self.defined: set[str] = set()
        self.undefined: dict[str, type] = {}
        self.fixed = {words: hashlib.sha256(self.of(value)).digest()[:PART_BYTES] for words, value in fixed.items()}
        self.hash = hashlib.sha256()

    def of(self, value: object) -> bytes:
        whole = Walk(self).of(value)
        while self.undefined:
            self.defined.add(name := min(self.undefined))
            kind = self.undefined.pop(name)
            whole += Walk(self).of([kind.__bases__, members(kind)])
        return whole

    def name(self, kind: type) -> str:
        if (name := self.classes.name(kind)) not in self.defined:
            self.undefined[name] = kind
        return name

    def value(self) -> bytes:
        return b"".join([*self.fixed.values(), self.hash.digest()])

    def add(self, arguments: object) -> None:
        self.hash.update(self.of(arguments))

    def modules(self, arguments: object) -> dict[str, object]:
        """A snapshot of the user's modules that the function and these arguments need. It does not change `value`."""
        other = Digest("", {})
        other.sources = self.sources
        other.add(arguments)
        return self.sources.snapshot()

    def difference(self, before: bytes) -> str:
        """Says what an earlier `value` was made of, if it is not this one."""
        parts = enumerate(self.fixed.items())
        return " and ".join(words for at, (words, own) in parts if not before.startswith(own, at * PART_BYTES)) or "other arguments"


class Walk:
    """Looks at each object once, however many others refer to it."""

    def __init__(self, digest: Digest) -> None:
        self.sources, self.name = digest.sources, digest.name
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
            if travels(value):
                return [value.__name__, {name: own for name, own in vars(value).items() if not is_added(name)}]
            return [value.__name__, self.sources.digest([value.__name__])]
        if isinstance(value, types.CodeType):
            return [value.co_code, value.co_consts, value.co_names, value.co_varnames]
        if isinstance(value, (types.FunctionType, type)):
            module = home(value)
            if module is None or travels(module):
                return self.definition(value)
            return [module, value.__qualname__]
        try:
            reduce = copyreg.dispatch_table.get(kind)
            reduced = reduce(value) if reduce else value.__reduce_ex__(4)
        except Exception:
            return [cloudpickle.dumps(value, PROTOCOL)]
        if isinstance(reduced, str):
            return [reduced, self.sources.digest([str(getattr(value, "__module__", ""))])]
        return [*reduced[:3], *(list(items or ()) for items in reduced[3:5])]

    def definition(self, value: types.FunctionType | type) -> list[object]:
        """Of a function or class that travels by value."""
        if isinstance(value, type):
            return [self.name(value)]
        read = sorted(names(value.__code__, "LOAD_GLOBAL", "LOAD_NAME"))
        used = {name: value.__globals__[name] for name in read if name in value.__globals__}
        cells = [content(cell) for cell in value.__closure__ or ()]
        imported = self.sources.digest(modules(value, [*used.values(), *cells]))
        return [value.__code__, value.__defaults__, value.__kwdefaults__, cells, used, vars(value), imported]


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


def members(kind: type) -> list[tuple[str, object]]:
    all_of = {name: getattr(own, "__func__", getattr(own, "fget", own)) for name, own in vars(kind).items()}
    # Since Python 3.14, annotations are a function that refers to the whole namespace of the class, including line numbers.
    all_of = {name: own for name, own in all_of.items() if name not in ("__annotate__", "__annotate_func__")}
    own = {name: own for name, own in all_of.items() if isinstance(own, types.FunctionType) or not is_added(name)}
    if isinstance(kind, enum.EnumMeta):
        own.update({name: member.value for name, member in dict[str, Any](kind.__members__).items()})
    return sorted(own.items(), key=lambda item: item[0])


def modules(function: types.FunctionType, variables: list[object]) -> set[str]:
    """Names of those that a function may import, or reach through its variables, such as `analysis.cuts`."""
    code, package = function.__code__, function.__globals__.get("__package__")
    found = names(code, "IMPORT_NAME")
    if not names(code, "LOAD_GLOBAL", "LOAD_ATTR", "LOAD_METHOD", "IMPORT_FROM").isdisjoint(IMPORTERS):
        found.update(module_names([*constants(code), *variables], package or ""))
    # A relative import begins at one of the packages above.
    while package:
        found |= {f"{package}.{name}".rstrip(".") for name in names(code, "IMPORT_NAME")}
        package = package.rpartition(".")[0]
    found |= {own.__name__ for own in variables if isinstance(own, types.ModuleType) and not travels(own)}
    left, attributes = list(found), names(code, "LOAD_ATTR", "LOAD_METHOD", "IMPORT_FROM")
    while left:
        if (spec := find(name := left.pop())) and spec.submodule_search_locations:
            inner = [f"{name}.{attribute}" for attribute in attributes]
            found.update(inner)
            left += inner
    return found


def is_added(name: str) -> bool:
    """Whether Python or its decorators give a class this attribute. Some of these have addresses."""
    return (name.startswith("_") and name.endswith("_")) or name.startswith("_abc_")


def names(code: types.CodeType, *operations: str) -> set[str]:
    """The names that code uses in these operations."""
    import dis

    own = {step.argval for step in dis.get_instructions(code) if step.opname in operations}
    return own.union(*(names(inner, *operations) for inner in code.co_consts if isinstance(inner, types.CodeType)))


def constants(code: types.CodeType) -> Iterator[object]:
    for own in code.co_consts:
        yield from constants(own) if isinstance(own, types.CodeType) else [own]


def content(cell: types.CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return None
