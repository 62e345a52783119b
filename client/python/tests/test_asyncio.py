"""Awaitable calls and async handlers."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import contextvars
import gc
import os
import signal
import socket
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import moso
import pytest
from conftest import Queue, printed, script, until


def new_worker(queue: Queue, handlers: dict[str, Callable[..., object]], **options: Any) -> moso.QueueWorker:
    worker = moso.Queue(queue.name, client=moso.Client(token_file=queue.cluster.worker)).worker(**options)
    for kind, handler in handlers.items():
        worker.handle(kind)(handler)
    return worker


@contextlib.asynccontextmanager
async def serving(queue: Queue, worker: moso.QueueWorker) -> AsyncIterator[moso.Queue]:
    running = asyncio.create_task(worker.run_async())
    try:
        yield moso.Queue(queue.name)
    finally:
        worker.stop(at_once=True)
        await running


def as_operator(queue: Queue) -> dict[str, str]:
    return {**os.environ, "MOSO_TOKEN_FILE": str(queue.cluster.operator)}


async def echo(payload: object, _: moso.Context) -> object:
    return payload


def test_concurrent_calls_and_handlers_need_no_threads(queue: Queue) -> None:
    async def main() -> None:
        arrived, all_there, before = [], asyncio.Event(), set(threading.enumerate())

        async def meet(number: int, _: moso.Context) -> int:
            arrived.append(number)
            if len(arrived) == 100:
                all_there.set()
            await all_there.wait()
            assert set(threading.enumerate()) <= before
            return -number

        async def call(number: int) -> object:
            return await (await jobs.enqueue_async("meet", number, max_attempts=1)).output_async()

        async with serving(queue, new_worker(queue, {"meet": meet}, slots=100)) as jobs:
            assert await asyncio.gather(*map(call, range(100))) == [-number for number in range(100)]

    asyncio.run(main())


def test_each_call_has_an_awaitable_form(queue: Queue) -> None:
    async def main() -> None:
        jobs = moso.Queue(queue.name)
        job = await jobs.enqueue_async("mail", "ann", unique_key=7, delay="1h")
        found = await jobs.find_async("mail", 7)
        assert found and (found.id, await found.payload_async()) == (job.id, "ann")
        await job.reschedule_async(0)
        await job.cancel_async()
        assert (await job.status_async())["state"] == "cancelled"
        assert await job.retry_async()
        others = await jobs.enqueue_all_async("audit", [1, 2])
        assert [row["kind"] for row in await jobs.counts_async()] == ["audit", "mail"]
        audits = jobs.jobs("audit")
        assert {row["id"] async for row in audits} == {other.id for other in others}
        assert (await audits.count_async(), len(await audits.list_async(1)), await audits.failures_async()) == (2, 1, [])
        assert [(await act())["jobs"] for act in (audits.cancel_async, audits.retry_async)] == [2, 2]
        with pytest.raises(moso.Error, match="cannot delete"):
            await job.delete_async()
        await (await jobs.schedule_async(queue.name, "@yearly", "mail")).pause_async()
        assert (await (await moso.get_schedule_async(queue.name)).view_async())["paused"]
        await (await jobs.schedules_async())[0].remove_async()
        with pytest.raises(moso.NotFound):
            await moso.get_schedule_async(queue.name)

    asyncio.run(main())


def test_cancelled_calls_disturb_no_other(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        jobs = moso.Queue(queue.name)
        # The first call also starts the connection.
        first, second = (asyncio.create_task(jobs.enqueue_async("echo", 1, unique_key="a")) for _ in range(2))
        await asyncio.sleep(0)
        first.cancel()
        job = await second
        waits = [asyncio.create_task(job.output_async()) for _ in range(20)]
        with pytest.raises(TimeoutError, match="no output"):
            await job.output_async(timeout=0)
        for wait in waits[1:]:
            wait.cancel()
        async with serving(queue, new_worker(queue, {"echo": echo})):
            assert await waits[0] == 1

    asyncio.run(main())
    assert caplog.records == []


def test_connecting_does_not_block_the_loop_and_is_repeated_after_a_failure(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("MOSO_TOKEN_FILE", str(tmp_path / "token"))
    jobs = moso.Queue(queue.name)
    with pytest.raises(moso.Error, match="token"):
        asyncio.run(jobs.counts_async())
    (tmp_path / "token").write_text(queue.cluster.token("ann").read_text())
    assert asyncio.run(jobs.counts_async()) == []

    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("MOSO_CONNECT", f"127.0.0.1:{silent.getsockname()[1]}")
        with pytest.raises(asyncio.TimeoutError):
            asyncio.run(asyncio.wait_for(moso.Queue(queue.name).enqueue_async("echo"), 0.05))


def test_loops_share_a_queue_and_are_freed() -> None:
    jobs, loops = moso.TestQueue(), weakref.WeakSet[asyncio.AbstractEventLoop]()

    async def enqueue(number: int) -> int:
        loops.add(asyncio.get_running_loop())
        return (await jobs.enqueue_async("mail", number)).id

    with ThreadPoolExecutor(4) as threads:
        ids = list(threads.map(lambda number: asyncio.run(enqueue(number)), range(40)))
    assert {job.id: job.payload for job in jobs.enqueued()} == dict(zip(ids, range(40)))
    gc.collect()
    assert not loops


FORK_AND_EXIT = """
import asyncio, moso, os, sys, threading

jobs = moso.Queue(sys.argv[1])
job = jobs.enqueue("never")
loop = asyncio.new_event_loop()
waiting = loop.create_task(job.output_async())
loop.run_until_complete(job.status_async())
if os.fork() == 0:
    asyncio.run(job.cancel_async())
    os._exit(0)
assert os.wait()[1] == 0
print(type(loop.run_until_complete(asyncio.gather(waiting, return_exceptions=True))[0]).__name__)

async def for_ever():
    while True:
        await asyncio.gather(*(job.status_async() for _ in range(20)))
        is_busy.set()

is_busy = threading.Event()
threading.Thread(target=loop.run_until_complete, args=[for_ever()], daemon=True).start()
is_busy.wait()
"""


def test_calls_in_flight_survive_a_fork_and_let_the_interpreter_exit(queue: Queue) -> None:
    assert printed(FORK_AND_EXIT, queue.name) == "JobFailed\n"


def test_a_timeout_and_a_kill_cancel_the_handler_and_await_its_cleanup(queue: Queue) -> None:
    async def main() -> None:
        started, states = asyncio.Event(), dict[str, str]()

        async def hang(how: str, context: moso.Context) -> str:
            if how == "kill":
                started.set()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            states[how] = (await jobs.job("hang", context.job_id).status_async())["state"]
            return "too late"

        async with serving(queue, new_worker(queue, {"hang": hang, "echo": echo}, slots=2)) as jobs:
            late = await jobs.enqueue_async("hang", "timeout", timeout=1, max_attempts=1)
            killed = await jobs.enqueue_async("hang", "kill")
            await started.wait()
            await killed.cancel_async()
            with pytest.raises(moso.JobFailed, match=r"failed: .*time"):
                await late.output_async()
            with pytest.raises(moso.JobFailed, match="cancelled"):
                await killed.output_async()
            assert await (await jobs.enqueue_async("echo", 1)).output_async() == 1
        assert (states["timeout"], "kill" in states) == ("running", True)

    asyncio.run(main())


def test_a_context_can_be_awaited() -> None:
    async def main() -> None:
        job = moso.TestJob()
        stopped = asyncio.create_task(job.context.wait_for_stop_async())
        await job.context.wait_until_confirmed_async()
        assert not stopped.done()
        job.cancel()
        assert await stopped

    asyncio.run(main())


def test_no_exception_of_a_handler_ends_the_worker(queue: Queue) -> None:
    errors = [asyncio.CancelledError(), asyncio.TimeoutError(), SystemExit(3), moso.PermanentError()]

    async def fail(index: int, _: moso.Context) -> None:
        raise errors[index]

    async def main() -> None:
        async with serving(queue, new_worker(queue, {"fail": fail, "hidden": lambda *both: echo(*both)})) as jobs:
            failed = await jobs.enqueue_all_async("fail", range(4), max_attempts=2, backoff=(0, 0))
            for job, error in zip(failed, errors):
                with pytest.raises(moso.JobFailed, match=type(error).__name__):
                    await job.output_async()
            assert [(await job.status_async())["attempt"] for job in failed] == [2, 2, 2, 1]
            with pytest.raises(moso.JobFailed, match="is a coroutine.*async def"):
                await (await jobs.enqueue_async("hidden")).output_async()

    asyncio.run(main())


@pytest.mark.skipif(sys.version_info < (3, 11), reason="exception groups need Python 3.11")
def test_the_members_of_an_exception_group_decide_the_outcome(queue: Queue) -> None:
    async def fail(is_mixed: bool, _: moso.Context) -> None:
        if sys.version_info >= (3, 11):
            raise builtins.ExceptionGroup("tasks", [moso.PermanentError("declined"), *[OSError("reset")] * is_mixed])

    async def main() -> None:
        async with serving(queue, new_worker(queue, {"fail": fail})) as jobs:
            failed = await jobs.enqueue_all_async("fail", [False, True], max_attempts=2, backoff=(0, 0))
            for job, text, attempts in zip(failed, ["declined", "reset"], [1, 2]):
                with pytest.raises(moso.JobFailed, match=text):
                    await job.output_async()
                assert (await job.status_async())["attempt"] == attempts

    asyncio.run(main())


def test_async_middleware_runs_around_both_kinds_of_handler(queue: Queue) -> None:
    seen: contextvars.ContextVar[tuple[int, ...]] = contextvars.ContextVar("seen", default=())

    class InLoop:
        async def __call__(self, *_: object) -> object:
            return [seen.get(), threading.current_thread().name]

    worker = new_worker(queue, {"loop": InLoop(), "thread": lambda *_: [seen.get(), threading.current_thread().name]})
    with pytest.raises(TypeError, match="define it with `async def`"):
        worker.middleware(lambda payload, context, call_next: call_next(payload, context))

    @worker.middleware
    async def note(payload: int, context: moso.Context, call_next: Any) -> object:
        seen.set((*seen.get(), payload))
        return await call_next(payload, context)

    async def main() -> None:
        with pytest.raises(RuntimeError, match="run_async"):
            worker.run()
        async with serving(queue, worker) as jobs:
            for number, (kind, thread) in enumerate([("loop", "MainThread"), ("thread", "moso worker")] * 2):
                assert await (await jobs.enqueue_async(kind, number)).output_async() == [[number], thread]

    asyncio.run(main())


def test_a_thread_keeps_its_lease_after_its_middleware_has_given_up(queue: Queue) -> None:
    started, may_return = threading.Event(), threading.Event()

    def block(*_: object) -> None:
        started.set()
        may_return.wait()

    worker = new_worker(queue, {"block": block, "echo": echo}, slots=2)

    async def main() -> None:
        gave_up = asyncio.Event()

        @worker.middleware
        async def give_up(payload: object, context: moso.Context, call_next: Any) -> object:
            call = asyncio.ensure_future(call_next(payload, context))
            if context.kind == "echo":
                return await call
            await asyncio.to_thread(started.wait)
            call.cancel()
            gave_up.set()
            raise moso.PermanentError("too slow")

        async with serving(queue, worker) as jobs:
            try:
                job = await jobs.enqueue_async("block")
                await gave_up.wait()
                # Results are reported in order, so this one would follow that of the first job.
                await (await jobs.enqueue_async("echo")).output_async()
                assert (await job.status_async())["state"] == "running"
            finally:
                may_return.set()
            with pytest.raises(moso.JobFailed, match="too slow"):
                await job.output_async()

    asyncio.run(main())


@pytest.mark.parametrize("is_left_to_asyncio", [False, True])
def test_a_cancelled_worker_gives_its_jobs_back(queue: Queue, is_left_to_asyncio: bool) -> None:
    job, cleaned = moso.Queue(queue.name).enqueue("hang", max_attempts=1), []

    async def main() -> None:
        started = asyncio.Event()

        async def hang(*_: object) -> None:
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                cleaned.append("began")
                if not is_left_to_asyncio or hasattr(asyncio.Task, "cancelling"):
                    await job.status_async()
                cleaned.append("ended")

        running = asyncio.create_task(new_worker(queue, {"hang": hang}).run_async())
        await started.wait()
        if not is_left_to_asyncio:
            running.cancel()
            await asyncio.sleep(0)
            running.cancel()
            with pytest.raises(asyncio.CancelledError):
                await running

    asyncio.run(main())
    assert cleaned == ["began", "ended"]
    until(lambda: job.status()["state"] == "ready")


SIGNALS = """
import asyncio, moso, sys

worker = moso.Queue(sys.argv[1]).worker(shutdown_timeout=0.1)

@worker.handle("hang")
async def hang(*_):
    print("started", flush=True)
    await asyncio.Event().wait()

print(worker.run())
"""


def test_a_signal_cancels_handlers_after_the_shutdown_timeout(queue: Queue) -> None:
    job = moso.Queue(queue.name).enqueue("hang", max_attempts=1)
    with script(SIGNALS, queue.name, env=as_operator(queue)) as process:
        assert process.stdout and process.stdout.readline() == "started\n"
        process.send_signal(signal.SIGTERM)
        assert (process.communicate()[0], process.returncode) == ("{'finished': 0, 'failed': 0}\n", 0)
    until(lambda: job.status()["state"] == "ready")


FORKS = """
import moso, multiprocessing, sys, time

worker = moso.Queue(sys.argv[1]).worker()

@worker.handle("fork")
def fork(*_):
    children = []
    for _ in range(20):
        children.append(multiprocessing.get_context("fork").Process(target=time.sleep, args=[3600], daemon=True))
        children[-1].start()
        children[-1].terminate()
        children[-1].join()
    worker.stop()
    return [child.exitcode for child in children]

worker.run()
"""


def test_a_process_that_a_job_forks_can_be_terminated(queue: Queue) -> None:
    job = moso.Queue(queue.name).enqueue("fork", max_attempts=1)
    printed(FORKS, queue.name, env=as_operator(queue))
    assert job.output() == [-signal.SIGTERM] * 20


def test_a_handler_that_ignores_its_cancellation_ends_the_worker(queue: Queue) -> None:
    async def ignore(*_: object) -> None:
        worker.stop(at_once=True)
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    job, worker = moso.Queue(queue.name).enqueue("ignore"), new_worker(queue, {"ignore": ignore}, stop_timeout=0.1)
    with pytest.raises(moso.Error, match=f"the handler of job {job.id} did not return"):
        worker.run()
