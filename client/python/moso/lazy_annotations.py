"""Since Python 3.14, annotations are evaluated lazily. cloudpickle drops those of classes, and fails on undefined names."""

from __future__ import annotations

import importlib
from collections.abc import Callable
from types import FunctionType
from typing import Any


def annotations_of(value: type | FunctionType) -> Any:
    try:
        return value.__annotations__
    except NameError:
        # For example, a name is imported only under `TYPE_CHECKING`.
        library = importlib.import_module("annotationlib")
        return library.get_annotations(value, format=library.Format.STRING)


def evaluated(function: FunctionType) -> FunctionType:
    """A copy whose annotations can be read."""
    copy = FunctionType(function.__code__, function.__globals__, function.__name__, function.__defaults__, function.__closure__)
    for name in ("__qualname__", "__module__", "__doc__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = annotations_of(function)
    return copy


def reduce(value: Any, cloudpickle_reduce: Callable[[object], Any]) -> Any:
    kind = type(value)
    if kind.__name__ == "ForwardRef" and kind.__module__ == "annotationlib":
        # It would take all global variables of the script with it.
        return kind, (value.__forward_arg__,)
    try:
        reduced = cloudpickle_reduce(value)
    except NameError:
        if kind is not FunctionType:
            raise
        return cloudpickle_reduce(evaluated(value))
    if reduced is not NotImplemented and isinstance(value, type) and vars(value).get("__annotate_func__"):
        members, _ = reduced[2]
        members.pop("__annotations_cache__", None)
        members["__annotations__"] = annotations_of(value)
    return reduced
