"""What joblib's own tests cannot know of its back end "moso"."""

import os
import subprocess
import sys
import time

import moso
import numpy
import pytest
from joblib import Parallel, delayed, parallel_config
from observe import assert_has, await_killed, hang, job_in, until, variables

NEEDS = {"queue": "second", "cores": 3, "memory": "1G", "disk": "20M", "wall_time": "5m", "gpus": 1}


@pytest.mark.parametrize(
    "imports",
    [
        "import joblib, moso",
        "import moso, sys; assert 'joblib' not in sys.modules; import joblib",
        "import moso, importlib.util; importlib.util.find_spec('joblib'); import joblib.parallel",
        "import moso.joblib_backend, joblib",
    ],
)
def test_either_may_be_imported_first(imports):
    use = "joblib.parallel_config(backend='moso'); [job] = joblib.Parallel()([joblib.delayed(os.getenv)('MOSO_JOB_ID')])"
    subprocess.run([sys.executable, "-c", f"{imports}; import os; {use}; assert job"], check=True)


def test_needs_are_passed_on():
    with parallel_config(backend="moso", env={"COLOUR": "red"}, inner_max_num_threads=2, **NEEDS):
        [seen] = Parallel()([delayed(variables)()])
    assert_has(seen, queue="second", cores=3, memory=1024, disk=20, seconds=300, gpus=1)
    assert (seen["COLOUR"], seen["OMP_NUM_THREADS"]) == ("red", "2")
    assert moso.task(seen["MOSO_TASK_ID"]).view()["name"] == "variables"


def test_parallel_takes_needs_too():
    [seen] = Parallel(backend="moso", **NEEDS)([delayed(variables)()])
    assert_has(seen, queue="second", cores=3, memory=1024, disk=20, seconds=300, gpus=1)


def test_wrong_options_are_refused():
    with pytest.raises(TypeError, match="valid options are"):
        parallel_config(backend="moso", memroy="1G")
    with pytest.raises(TypeError, match="valid options are"):
        Parallel(backend="moso", memroy="1G")([delayed(abs)(1)])
    with pytest.raises(ValueError, match="memory"):
        Parallel(backend="moso", memory="much")([delayed(abs)(1)])


def test_the_default_is_not_bound_by_this_machine(tmp_path):
    def meet(index):
        (tmp_path / str(index)).touch()
        until(lambda: len(os.listdir(tmp_path)) == 6)

    Parallel(backend="moso")(delayed(meet)(index) for index in range(6))


def test_n_jobs_limits_the_calls_at_once():
    def span():
        began = time.monotonic()
        time.sleep(0.2)
        return began, time.monotonic()

    spans = Parallel(2, backend="moso", pre_dispatch="all")(delayed(span)() for _ in range(8))
    assert max(sum(began <= moment < ended for began, ended in spans) for moment, _ in spans) <= 2


def test_an_error_kills_the_other_calls(tmp_path):
    def fail():
        job_in(tmp_path / "job")
        raise KeyError("lost")

    with pytest.raises(KeyError, match="lost"):
        Parallel(backend="moso")([delayed(hang)(tmp_path / "job"), delayed(fail)()])
    await_killed(job_in(tmp_path / "job"))


def test_one_parallel_does_not_end_another(tmp_path):
    def gated(index):
        until(lambda: index == 0 or (tmp_path / "go").exists())
        return index

    with parallel_config(backend="moso"):
        outer = Parallel(2, return_as="generator")(delayed(gated)(index) for index in range(20))
        assert next(outer) == 0
        with pytest.raises(ZeroDivisionError):
            Parallel()([delayed(divmod)(1, 0)])
        (tmp_path / "go").touch()
        assert list(outer) == list(range(1, 20))


def test_arguments_that_fill_the_executor_do_not_stop_it(monkeypatch):
    monkeypatch.setattr("moso.futures.UNSENT_BYTES", 1000)
    assert Parallel(2, backend="moso", pre_dispatch="all")(delayed(len)(bytes(5000)) for _ in range(30)) == [5000] * 30


def test_a_memmap_can_be_read_but_a_write_to_its_copy_raises(tmp_path):
    shared = numpy.memmap(tmp_path / "shared", mode="w+", shape=(4, 2), dtype="i8")
    shared[:] = 3
    with parallel_config(backend="moso"):
        assert Parallel()(delayed(numpy.sum)(part) for part in (shared, shared[:, 1])) == [24, 12]
        for view in shared, numpy.asarray(shared)[1:]:
            with pytest.raises(ValueError, match="read-only"):
                Parallel()([delayed(numpy.copyto)(view, 1)])
