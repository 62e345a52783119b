"""What Parsl's own tests cannot know of `MosoExecutor`."""

import os
import threading

import moso
import parsl
import pytest
from moso.parsl_executor import POOLS, MosoExecutor
from observe import assert_has, await_killed, hang, job_in, until, variables
from parsl.executors.errors import InvalidResourceSpecification


@parsl.python_app
def look(parsl_resource_specification=None):
    return variables()


@pytest.fixture
def kernel(tmp_path):
    executor = MosoExecutor(queue="first", cores=2, memory="1G", disk=10, wall_time="1h", env={"TOKEN": "hush"})
    kernel = parsl.load(parsl.Config(executors=[executor], run_dir=str(tmp_path / "runs"), retries=1))
    yield kernel
    if not kernel.cleanup_called:
        kernel.cleanup()
    parsl.clear()


def test_needs_of_the_executor_are_passed_on(kernel, tmp_path):
    seen = look().result()
    assert_has(seen, queue="first", cores=2, memory=1024, disk=10, seconds=3600, gpus=0)
    assert seen["TOKEN"] == "hush"
    assert not any("hush" in log.read_text() for log in tmp_path.rglob("*.log"))


def test_needs_of_an_app_override_them(kernel):
    needs = {"queue": "second", "cores": 3, "memory": 700, "wall_time": 90, "gpus": 2}
    seen = look(parsl_resource_specification=needs).result()
    assert_has(seen, queue="second", cores=3, memory=700, disk=10, seconds=90, gpus=2)


def test_the_job_of_a_failed_app_fails(kernel):
    @parsl.python_app
    def fail():
        raise ValueError(os.environ["MOSO_TASK_ID"]) from KeyError("mass")

    error = fail().exception()
    assert isinstance(error, ValueError) and isinstance(error.__cause__, KeyError)
    assert [job["error"] for job in moso.task(str(error)).errors()] == [f"ValueError: {error}"]


def test_wrong_needs_are_refused(kernel):
    with pytest.raises(TypeError, match="valid options are"):
        MosoExecutor(cpus=2)  # type: ignore[call-arg]
    with pytest.raises(InvalidResourceSpecification, match=r"cpus.*moso supports"):
        look(parsl_resource_specification={"cpus": 2}).result()
    with pytest.raises(ValueError, match="memory"):
        look(parsl_resource_specification={"memory": "much"}).result()


def test_ever_new_needs_leave_no_threads_behind(kernel):
    sizes = range(500, 505 + POOLS)
    futures = [look(parsl_resource_specification={"memory": size}) for size in sizes]
    assert [int(future.result()["MOSO_MEMORY_MIB"]) for future in futures] == list(sizes)
    until(lambda: sum(thread.name == "moso" for thread in threading.enumerate()) <= 2 * POOLS)


def test_cleanup_kills_the_apps(kernel, tmp_path):
    parsl.python_app(hang)(tmp_path / "job")
    job = job_in(tmp_path / "job")
    kernel.cleanup()
    await_killed(job)
