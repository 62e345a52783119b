"""Jobs with a kind and a JSON payload."""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import moso
import pytest
from conftest import Queue, printed, until


@contextlib.contextmanager
def serving(queue: Queue, **handlers: Callable[[Any, moso.Context], object]) -> Iterator[moso.Queue]:
    """Runs a worker with a worker's token, and yields the queue as a submitter sees it."""
    worker = moso.Queue(queue.name, client=moso.Client(token_file=queue.cluster.worker)).worker(slots=2)
    for kind, handler in handlers.items():
        worker.handle(kind)(handler)
    with ThreadPoolExecutor() as thread:
        running = thread.submit(worker.run)
        try:
            yield moso.Queue(queue.name)
        finally:
            worker.stop(at_once=True)
            running.result()


def test_json_arrives_unchanged_and_other_kinds_stay_queued(queue: Queue) -> None:
    with serving(queue, echo=lambda payload, _: payload) as jobs:
        other = jobs.enqueue("other")
        for payload in [None, 0, {"é": [2**100, 0.1, True]}, "x" * 5000]:
            assert jobs.job("echo", jobs.enqueue("echo", payload).id).output() == payload
        job = jobs.enqueue("echo", [1])
        job.output()
        assert queue.cluster.run("job", job.id)["typed"] == {"kind": "echo", "payload": None, "value": "[1]"}
        assert queue.cluster.run("job", other.id)["typed"] == {"kind": "other", "payload": "null", "value": None}
        assert other.status() == {"state": "ready", "attempt": 0, "progress": None, "last_error": None}
    shown = queue.cluster.run("job", other.id)
    assert (shown["priority"], shown["max_attempts"]) == (1000, 10)


def test_the_exception_decides_whether_a_job_is_retried(queue: Queue) -> None:
    def fail(how: str, context: moso.Context) -> object:
        if how == "set":
            return {1}
        raise {"final": moso.PermanentError("gone"), "typo": moso.RetryAfter("soon")}[how]

    cases = [("final", "gone", 1), ("set", "cannot encode", 1), ("typo", "soon", 2), ("bug", "KeyError", 2)]
    with serving(queue, fail=fail) as jobs:
        for how, message, attempts in cases:
            job = jobs.enqueue("fail", how, max_attempts=2, backoff=(0, 0))
            with pytest.raises(moso.JobFailed, match=message):
                job.output()
            assert job.status()["attempt"] == attempts


def test_retry_after_waits_and_uses_no_attempt(queue: Queue) -> None:
    starts: list[float] = []

    def later(_: None, context: moso.Context) -> float:
        starts.append(time.monotonic())
        if len(starts) == 1:
            raise moso.RetryAfter(0.5)
        return starts[1] - starts[0]

    with serving(queue, later=later) as jobs:
        assert jobs.enqueue("later", max_attempts=1).output() > 0.4


def test_a_long_job_shows_progress_and_is_told_to_stop(queue: Queue) -> None:
    def hang(_: None, context: moso.Context) -> None:
        context.set_progress(1, 2, "half")
        until(lambda: context.must_stop)

    with serving(queue, hang=hang) as jobs:
        late, job = jobs.enqueue("hang", timeout=1, max_attempts=1), jobs.enqueue("hang")
        assert until(lambda: job.status()["progress"]) == {"done": 1, "total": 2, "message": "half"}
        job.cancel()
        with pytest.raises(moso.JobFailed, match="cancelled"):
            job.output()
        with pytest.raises(moso.JobFailed, match=r"failed: .*time"):
            late.output()


def test_a_delayed_job_holds_its_unique_key_until_it_ends(queue: Queue) -> None:
    jobs = moso.Queue(queue.name)
    first, second = (jobs.enqueue("mail", delay="1h", unique_key="ann") for _ in range(2))
    assert (second.id, second.is_duplicate, first.is_duplicate) == (first.id, True, False)
    assert first.status()["state"] == "scheduled"
    with pytest.raises(TimeoutError):
        first.output(timeout=0.05)
    first.cancel()
    assert jobs.enqueue("mail", unique_key="ann").id != first.id


def test_mistakes_are_refused(queue: Queue) -> None:
    jobs = moso.Queue(queue.name)
    with pytest.raises(moso.Error, match="reserved"):
        jobs.enqueue("command")
    with pytest.raises(ValueError, match="JSON"):
        jobs.enqueue("sum", float("nan"))
    with pytest.raises(ValueError, match="no handler"):
        jobs.worker().run()


def test_the_example_prints_what_it_says(queue: Queue) -> None:
    example = "".join(re.findall(r"```python\n(.*?)```", (Path(__file__).parents[1] / "docs/queues.md").read_text(), re.DOTALL))
    output = printed(example, env={**os.environ, "MOSO_TOKEN_FILE": str(queue.cluster.operator)})
    assert output.splitlines() == re.findall(r"print\(.*\) +# (.*)", example)


def test_failures_are_grouped_retried_and_deleted(queue: Queue) -> None:
    def charge(payload: str, context: moso.Context) -> None:
        raise moso.PermanentError(payload)

    with serving(queue, charge=charge) as jobs:
        failed = [jobs.enqueue("charge", error) for error in ("no order 1", "no order 2", "declined")]
        for job in failed:
            with pytest.raises(moso.JobFailed):
                job.output()
    largest = jobs.jobs("charge").failures()[0]
    assert jobs.jobs(failure=largest["failure"]).retry()["jobs"] == largest["jobs"] == 2
    assert [job["id"] for job in jobs.jobs(state="failed").list()] == [failed[2].id]
    assert failed[2].payload() == "declined"
    failed[2].delete()
    assert [(row["kind"], row["ready"], row["failed"]) for row in jobs.counts()] == [("charge", 2, 0)]


def test_a_rescheduled_job_runs_inside_the_middleware(queue: Queue) -> None:
    jobs = moso.Queue(queue.name)
    jobs.enqueue("echo", 1, delay="1h", unique_until_started="key")
    job = jobs.find("echo", "key")
    assert job is not None
    with pytest.raises(ValueError, match="Unix time"):
        job.reschedule(time.time())
    job.reschedule(0)
    worker = moso.Queue(queue.name, client=moso.Client(token_file=queue.cluster.worker)).worker()
    worker.handle("echo")(lambda payload, context: payload)
    worker.middleware(lambda payload, context, call_next: ["outer", call_next(payload, context)])
    worker.middleware(lambda payload, context, call_next: call_next(payload + 1, context))
    with ThreadPoolExecutor() as thread:
        thread.submit(worker.run)
        try:
            assert job.output() == ["outer", 2]
        finally:
            worker.stop()


def test_a_test_queue_records_jobs() -> None:
    jobs = moso.TestQueue()
    for kind in ("mail", "mail", "audit"):
        jobs.enqueue(kind, {"user": 7}, unique_key="7")
    assert [(job.kind, job.payload) for job in jobs.enqueued()] == [("mail", {"user": 7}), ("audit", {"user": 7})]
