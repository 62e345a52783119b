"""The tests that CPython has for every executor."""

import moso
import test_concurrent_futures as cpython


class OnMoso(cpython.ExecutorMixin):
    executor_type = moso.Executor


class TestExecutor(OnMoso, cpython.ExecutorTest, cpython.BaseTestCase):
    pass


class TestWait(OnMoso, cpython.WaitTests, cpython.BaseTestCase):
    pass


class TestAsCompleted(OnMoso, cpython.AsCompletedTests, cpython.BaseTestCase):
    pass


class TestShutdown(OnMoso, cpython.ExecutorShutdownTest, cpython.BaseTestCase):
    pass
