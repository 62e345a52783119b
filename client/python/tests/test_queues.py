"""Jobs with a kind and a JSON payload."""

from __future__ import annotations

import contextlib
import inspect
import os
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import moso
import pytest
from conftest import Queue, printed, until

PARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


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
    with serving(queue, echo=lambda payload, _: payload, pad=lambda size, _: "x" * size) as jobs:
        other = jobs.enqueue("other")
        # This output is too large to travel with its result.
        assert jobs.enqueue("pad", 70_000).output() == "x" * 70_000
        for payload in [None, 0, {"é": [2**100, 0.1, True]}, "x" * 5000]:
            assert jobs.job("echo", jobs.enqueue("echo", payload).id).output() == payload
        [spaced] = moso.submit_jobs([" [2]\n"], body_type="echo", queue=queue.name).jobs()
        assert jobs.job("echo", spaced["id"]).output() == [2]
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


@pytest.mark.parametrize("name", ["queues.md", "asyncio.md"])
def test_the_example_prints_what_it_says(queue: Queue, name: str) -> None:
    page = (Path(__file__).parents[1] / "docs" / name).read_text()
    example = "".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL))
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


def test_many_jobs_share_tasks_and_keep_their_order(queue: Queue) -> None:
    def reused() -> Iterator[dict[str, int]]:
        payload: dict[str, int] = {}
        for number in range(1001):
            payload["number"] = number
            yield payload

    jobs = moso.Queue(queue.name)
    handles = jobs.enqueue_all("echo", reused(), priority=7)
    assert [handles[index].payload() for index in (0, 999, 1000)] == [{"number": 0}, {"number": 999}, {"number": 1000}]
    assert {job.task_id for job in handles} == {task["task_id"] for task in queue.tasks()}
    assert len(queue.tasks()) == 2
    assert jobs.job("echo", handles[5].id).task_id == handles[5].task_id
    assert queue.cluster.run("job", handles[-1].id)["priority"] == 7
    assert sorted(row["id"] for row in jobs.jobs()) == sorted(job.id for job in handles)
    assert len(jobs.jobs().list(3)) == 3
    assert jobs.enqueue_all("echo", []) == []


def test_a_failed_batch_says_which_jobs_exist(queue: Queue) -> None:
    jobs = moso.Queue(queue.name)
    with pytest.raises(ValueError, match="JSON"):
        jobs.enqueue_all("echo", [1, float("nan")])
    with pytest.raises(TypeError, match="put it in a list"):
        jobs.enqueue_all("echo", {"one": "payload"})
    with pytest.raises(moso.EnqueueAllError, match="enqueued 1000 of the jobs.*at most 65536.*too_large") as raised:
        jobs.enqueue_all("echo", [*range(1000), "x" * 70_000, 0])
    assert (len(raised.value.enqueued), raised.value.uncertain, type(raised.value.__cause__)) == (1000, 0, moso.Error)
    assert jobs.jobs().cancel()["jobs"] == 1000


def test_a_named_limit_holds_back_single_and_bulk_jobs(queue: Queue) -> None:
    limit = f"customer:{queue.name}"
    queue.cluster.run("--token-file", queue.cluster.operator, "limit", "set", limit, 1)
    with serving(queue, hang=lambda _, context: context.wait_for_stop(), echo=lambda payload, _: payload) as jobs:
        with pytest.raises(moso.Error, match="not defined"):
            jobs.enqueue("echo", uses="unknown")
        first = jobs.enqueue("hang", uses=[limit])
        until(lambda: first.status()["state"] == "running")
        [held] = jobs.enqueue_all("echo", ["held"], uses=limit)
        assert jobs.enqueue("echo", "free", priority=1).output() == "free"
        assert held.status()["attempt"] == 0
        first.cancel()
        assert held.output() == "held"


def test_a_worker_takes_what_fits_from_all_its_queues(queue: Queue) -> None:
    other = Queue(queue.cluster)
    worker = moso.Queue(queue.name, client=moso.Client(token_file=queue.cluster.worker)).worker(
        other_queues=other.name, name="box:1", tags="ssd", cores=2, memory="1G", gpus=1, prefetch=0, idle_timeout="1h"
    )

    @worker.handle("describe")
    def describe(_: None, context: moso.Context) -> object:
        context.write("working\n")
        return [context.task_id, context.queue_name, context.queue.name, context.timeout == timedelta(minutes=5)]

    jobs = moso.Queue(other.name)
    too_large = [jobs.enqueue("describe", cores=3), jobs.enqueue("describe", memory="2G"), jobs.enqueue("describe", gpus=2)]
    job = jobs.enqueue("describe", cores=2, memory=500, gpus=1, tags=["ssd"], timeout="5m", task_name="fits", priority=1)
    with ThreadPoolExecutor() as thread:
        thread.submit(worker.run)
        try:
            assert job.output() == [job.task_id, other.name, other.name, True]
        finally:
            worker.stop()
    assert [job.status()["attempt"] for job in too_large] == [0, 0, 0]
    assert queue.cluster.run("task", job.task_id)["name"] == "fits"
    shown = next(moso.task(job.task_id).jobs())
    assert (shown["worker"], shown["output"]) == ("pilot:box:1", "working\n")


def test_an_idle_worker_ends(queue: Queue) -> None:
    worker = moso.Queue(queue.name, client=moso.Client(token_file=queue.cluster.worker)).worker(idle_timeout=0.1)
    worker.handle("echo")(lambda payload, _: payload)
    assert worker.run() == {"finished": 0, "failed": 0}


def test_a_trace_context_reaches_the_handler_and_the_jobs_that_it_enqueues(queue: Queue) -> None:
    def trace(_: None, context: moso.Context) -> object:
        return context.trace_context and [context.trace_context.traceparent, context.trace_context.tracestate]

    with serving(queue, trace=trace, parent=lambda *_: jobs.enqueue_all("trace", [None])[0].id) as jobs:
        child = jobs.enqueue("parent", trace_context=moso.TraceContext(PARENT, "a=b")).output()
        assert jobs.job("trace", child).output() == [PARENT, "a=b"]
        assert jobs.job("trace", jobs.enqueue("parent").output()).output() is None
    with pytest.raises(ValueError, match="traceparent"):
        moso.TraceContext("00-1")


OPENTELEMETRY = """
import moso, sys, threading
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

provider, spans = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(SimpleSpanProcessor(spans))
trace.set_tracer_provider(provider)
jobs = moso.Queue(sys.argv[1])
worker = jobs.worker()

@worker.handle("first")
async def first(_, context):
    await context.queue.enqueue_async("second", max_attempts=1)

@worker.handle("second")
def second(*_):
    worker.stop()
    raise KeyError

with trace.get_tracer("test").start_as_current_span("request"):
    jobs.enqueue("first")
with trace.get_tracer("test").start_as_current_span("worker"):
    worker.run()
names = {span.context.span_id: span.attributes.get("kind", span.name) for span in spans.get_finished_spans()}
for span in spans.get_finished_spans():
    if span.name == "job":
        print(names[span.context.span_id], names[span.parent.span_id], span.status.is_ok)
"""


def test_each_attempt_is_a_span_of_its_submitters_trace(queue: Queue) -> None:
    output = printed(OPENTELEMETRY, queue.name, env={**os.environ, "MOSO_TOKEN_FILE": str(queue.cluster.operator)})
    assert output.splitlines() == ["first request True", "second first False"]


def test_a_test_job_provides_a_context() -> None:
    job, noon = moso.TestJob(id=7, attempt=3, is_last_attempt=True, timeout=5), datetime(2090, 1, 1, 12, tzinfo=timezone.utc)
    context = job.context
    assert (context.job_id, context.attempt, context.is_last_attempt, context.timeout) == (7, 3, True, timedelta(seconds=5))
    context.set_progress(1, 2, "half")
    context.queue.enqueue_all("mail", [1], run_at=noon)
    moso.Queue("other", client=context.queue.client).enqueue("audit")
    assert job.progress == (1, 2, "half")
    assert [(it.queue, it.kind, it.run_at) for it in job.queue.enqueued()] == [("test", "mail", noon), ("other", "audit", None)]
    context.wait_until_confirmed()
    assert not context.wait_for_stop(0)
    job.cancel()
    assert context.must_stop and context.wait_for_stop()
    with pytest.raises(moso.Error, match="cancelled"):
        context.wait_until_confirmed()
    with pytest.raises(moso.Error, match="needs a cluster"):
        job.queue.counts()


def test_options_that_would_be_ignored_are_refused() -> None:
    jobs: Any = moso.TestQueue()
    with pytest.raises(TypeError, match="unique_key"):
        jobs.enqueue_all("mail", [1], unique_key="a")
    with pytest.raises(TypeError, match="delay"):
        jobs.schedule("daily", "@daily", "mail", delay=1)
    with pytest.raises(TypeError, match="datetime"):
        jobs.enqueue("mail", run_at=5)
    with pytest.raises(ValueError, match="not both"):
        jobs.enqueue("mail", delay=1, run_at=datetime.now(timezone.utc))
    with pytest.raises(ValueError, match="not both"):
        jobs.enqueue("mail", unique_key="a", unique_until_started="a")
    assert jobs.enqueued() == []
    assert inspect.signature(jobs.enqueue).return_annotation == "JobHandle"
