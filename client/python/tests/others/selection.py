"""A plug-in of pytest that chooses the other projects' tests which concern moso, and lists the exceptions."""

from __future__ import annotations

import os
import shutil

import moso  # noqa: F401 - joblib's tests run for each back end that is registered when they are imported.
import pytest

BY_NAME = "it imports the executor by its name from concurrent.futures"
NOT_IMPORTED = 'it names the back end "moso" in another process, where nothing has imported moso'
MUST_FAIL = {
    **{f"test_nested_loop[{outer}-moso]": NOT_IMPORTED for outer in ("loky", "moso", "back_compat_backend")},
    **{
        f"test_backend_nesting_level[{context}-moso-{outer}]": NOT_IMPORTED
        for context in ("parallel_config", "parallel_backend")
        for outer in ("multiprocessing", "loky", "threading", "moso")
    },
    "test_dispatch_multiprocessing[moso]": "its calls use a manager of multiprocessing, which admits only child processes",
    "test_interpreter_shutdown": BY_NAME,
    "test_submit_after_interpreter_shutdown": BY_NAME,
    "test_hang_gh83386": BY_NAME,
    "test_resource": "it lets only four of Parsl's own executors refuse the unknown resource `cpus`, and moso ignores nothing",
}
AS_ROOT = "root may write anywhere, and would leave the folder /bad behind"
LEFT_OUT = dict.fromkeys(["test_bad_stdout_file", "test_bad_stderr_file"] if os.geteuid() == 0 else [], AS_ROOT)
if not shutil.which("rsync"):
    LEFT_OUT["test_it_works_without_shared_folders"] = "Snakemake's storage plug-in needs rsync, which is not installed"
JOBLIB = "joblib.test.test_parallel"
listed: list[str] = []


@pytest.hookimpl(tryfirst=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    # Further tests run only for the back ends in this list.
    if metafunc.module.__name__ == JOBLIB and "moso" not in metafunc.module.PARALLEL_BACKENDS:
        metafunc.module.PARALLEL_BACKENDS.append("moso")


def concerns_moso(item: pytest.Function) -> bool:
    if item.module.__name__ != JOBLIB:
        return True
    values = item.callspec.params.values() if hasattr(item, "callspec") else []
    return any(type(value).__name__ == "MosoBackend" or (isinstance(value, str) and value == "moso") for value in values)


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    items[:] = filter(concerns_moso, items)
    for item in items:
        if reason := LEFT_OUT.get(item.name):
            item.add_marker(pytest.mark.skip(reason=reason))
            listed.append(f"left out: {item.name}: {reason}")
        elif reason := MUST_FAIL.get(item.name):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
            listed.append(f"must fail: {item.name}: {reason}")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for line in listed:
        terminalreporter.write_line(line)
