"""Functions, arguments and values as they travel. The worker's `serve.py` describes their forms."""

from __future__ import annotations

import functools
import io
import pickle
import sys
import weakref
from collections import ChainMap, Counter
from types import CodeType, FunctionType, ModuleType
from typing import Any, ClassVar

import cloudpickle

from . import lazy_annotations

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
PROTOCOL = 5
HAS_LAZY_ANNOTATIONS = sys.version_info >= (3, 14)
# Pickle takes these by itself, several times as fast.
PLAIN = frozenset([type(None), bool, int, float, str, bytes])
# Those that have travelled by value, by their `id`.
_sent_classes: weakref.WeakValueDictionary[int, type] = weakref.WeakValueDictionary()
# Those of this process's named maps.
_named_classes: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()
# cloudpickle begins a class with these. Their last argument but one tells it from all others.
CLASS_MAKERS = ("_make_skeleton_class", "_make_skeleton_enum")
# A shorter pickle has no class by value.
CLASS_BYTES_MIN = 64
# What a pickle makes its reader import: the names of modules, and by their code the functions that travel by value.
Imports = dict[object, "FunctionType | None"]


class Classes:
    """Names the classes of a named map alike in each process. By cloudpickle's random numbers, each would have its own."""

    def __init__(self, map_name: str) -> None:
        self.map_name = map_name
        # By `id`, with the class, so that no other gets that.
        self.names: dict[int, tuple[str, type]] = {}
        self.counts: Counter[str] = Counter()

    def name(self, kind: type) -> str:
        if id(kind) not in self.names:
            path = f"{kind.__module__}:{kind.__qualname__}"
            self.counts[path] += 1
            name = f"{path}:{self.counts[path]}:{self.map_name}"
            self.names[id(kind)], _named_classes[name] = (name, kind), kind
        return self.names[id(kind)][0]


def _class_here(name: object) -> type | None:
    """That of a named map: as this process has given it to the map, or else as pickle would find it."""
    if not isinstance(name, str) or name.count(":") < 3:
        return None
    found: object = _named_classes.get(name)
    module, path, count, _ = name.split(":", 3)
    if found is None and count == "1":
        found = functools.reduce(lambda outer, inner: getattr(outer, inner, None), path.split("."), sys.modules.get(module))
    if not isinstance(found, type):
        return None
    _sent_classes[id(found)] = found
    return found


def _is_shared_array(value: Any) -> bool:
    """Whether this is a writable `numpy.memmap`, or a view of one."""
    while type(value).__name__ in ("memmap", "ndarray") and type(value).__module__ == "numpy":
        if getattr(value, "mode", None) in ("r+", "w+"):
            return True
        value = value.base
    return False


def _of_code(code: CodeType) -> object:
    """cloudpickle replaces the name of the file, without which a traceback can show neither that nor its lines."""
    make, fields = cloudpickle.Pickler.dispatch_table[CodeType](code)
    return make, tuple(code.co_filename if isinstance(field, str) and field == "<dynamic-code>" else field for field in fields)


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    dispatch_table: ClassVar[Any] = ChainMap({CodeType: _of_code}, *cloudpickle.Pickler.dispatch_table.maps)
    classes: Classes | None = None
    imports: Imports

    def reducer_override(self, value: object) -> Any:
        if _is_shared_array(value):
            # What a call wrote to its copy would never reach the file, so the copy is read-only.
            numpy = sys.modules["numpy"]
            return numpy.asarray, (numpy.array(value),), False, None, None, numpy.ndarray.setflags
        reduce = super().reducer_override
        reduced = lazy_annotations.reduce(value, reduce) if HAS_LAZY_ANNOTATIONS else reduce(value)
        if issubclass(type(value), (FunctionType, type, ModuleType)):
            self.note_import(value, travels=reduced is not NotImplemented)
        if reduced is not NotImplemented and isinstance(value, type):
            _sent_classes[id(value)] = value
            make, arguments, *rest = reduced
            if self.classes and make.__name__ in CLASS_MAKERS:
                return make, (*arguments[:-2], self.classes.name(value), arguments[-1]), *rest
        return reduced

    def note_import(self, value: Any, travels: bool) -> None:
        if not travels:
            self.imports[value.__name__ if isinstance(value, ModuleType) else value.__module__] = None
        elif isinstance(value, FunctionType):
            self.imports[value.__code__] = value


class _Unpickler(pickle.Unpickler):
    """cloudpickle would overwrite a class that comes back, with methods that see the variables of the time of the call."""

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if name == "_class_setstate" and module.startswith("cloudpickle"):
            return lambda kind, state: kind if id(kind) in _sent_classes else found(kind, state)
        if name in CLASS_MAKERS and module.startswith("cloudpickle"):
            return lambda *arguments: found(*arguments) if (own := _class_here(arguments[-2])) is None else own
        return found


def loads(pickled: bytes | memoryview) -> Any:
    return _Unpickler(io.BytesIO(pickled)).load() if len(pickled) >= CLASS_BYTES_MIN else pickle.loads(pickled)


def dumps(value: object, classes: Classes | None = None, imports: Imports | None = None) -> bytes:
    pickler = _Pickler(file := io.BytesIO(), PROTOCOL)
    pickler.classes, pickler.imports = classes, {} if imports is None else imports
    pickler.dump(value)
    return file.getvalue()


def of_call(
    positional: tuple[Any, ...], named: dict[str, Any], classes: Classes | None = None, imports: Imports | None = None
) -> bytes:
    if not named and PLAIN.issuperset(map(type, positional)):
        return pickle.dumps((positional, named), PROTOCOL)
    return dumps((positional, named), classes, imports)


def name_of(function: object) -> str:
    """For a task. Everybody can see it, so it has nothing of the function's arguments."""
    function = getattr(function, "func", function)
    name = getattr(function, "__name__", None)
    return (name if isinstance(name, str) else type(function).__name__)[:60]
