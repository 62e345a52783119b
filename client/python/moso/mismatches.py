"""Warns when a call has run with other packages than this process has. The worker's `provenance.py` writes the reports."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import json

from .waiting import log

REMEDY = "If the workers can see your Python installation, pass here=True or python=sys.executable to the executor"
_warned: set[tuple[str, ...]] = set()


def is_new(*subject: str) -> bool:
    was_known = subject in _warned
    _warned.add(subject)
    return not was_known


@functools.cache
def own_version(distribution: str) -> str | None:
    from importlib import metadata

    with contextlib.suppress(metadata.PackageNotFoundError):
        return metadata.version(distribution)
    return None


def check_report(job: int, value: bytes) -> None:
    """Reads the report at the end of a value."""
    report = json.loads(value[-5 - int.from_bytes(value[-5:-1], "little") : -5])
    different = [
        f"{name} {version} instead of {own}"
        for name, version in sorted(report["packages"].items())
        if (own := own_version(name)) and own != version and is_new("package", name, version)
    ]
    if different:
        log.warning(
            "moso: job %d ran with other package versions than this process has, so its results may differ: %s has %s. %s",
            *(job, report["python"], ", ".join(different), REMEDY),
        )


def check_missing(job: int, error: ModuleNotFoundError) -> None:
    name = error.name or ""
    with contextlib.suppress(ImportError, ValueError):
        # Finding a submodule would import its package.
        if "." not in name and importlib.util.find_spec(name) and is_new("missing", name):
            log.warning("moso: job %d did not find the module %s, which this process has. %s", job, name, REMEDY)
