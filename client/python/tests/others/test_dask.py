"""Dask needs nothing but `moso.Executor`."""

import dask
import dask.array
import moso
from observe import assert_has, variables


def test_an_array_sum_is_the_same_as_on_one_machine():
    numbers = dask.array.random.default_rng(7).random((2000, 2000), chunks=(250, 500))
    sums = ((numbers + numbers.T) ** 2).sum(axis=0)
    with moso.Executor() as pool:
        assert sums.compute(scheduler=pool).tolist() == sums.compute(scheduler="synchronous").tolist()


def test_needs_are_passed_on():
    with moso.Executor(queue="second", cores=2, memory="1G", disk=5, wall_time=100, gpus=1) as pool:
        seen = dask.delayed(variables)().compute(scheduler=pool)
    assert_has(seen, queue="second", cores=2, memory=1024, disk=5, seconds=100, gpus=1)
