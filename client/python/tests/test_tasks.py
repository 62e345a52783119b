from __future__ import annotations

import sys
import threading
from datetime import datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import moso
import pytest
from conftest import Queue, printed, until


def test_a_task_over_files_is_followed_mended_and_found_again(
    queue: Queue, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "in").mkdir()
    for name in "ab":
        (tmp_path / "in" / name).write_text(name)
    queue.start_worker()
    script = f'if [ -e {tmp_path}/ok ] || grep -q a "$0"; then cp "$0" "$1"; else echo no calibration; exit 3; fi'
    command = ["sh", "-c", script, "{input}", "{output}"]
    task = moso.submit(command, input=tmp_path / "in", output=tmp_path / "out", queue=queue.name, max_attempts=1, name="copy")
    assert not task.wait(progress=True)
    assert "2 of 2 jobs ended, 1 unsuccessful" in capsys.readouterr().err
    assert [(job["index"], job["error"]) for job in task.errors()] == [(1, "exit code 3: no calibration")]
    (tmp_path / "ok").touch()
    assert task.retry() == 1 and task.wait()
    assert sorted(file.read_text() for file in (tmp_path / "out").iterdir() if file.is_file()) == ["a", "b"]
    assert (moso.task("copy").id, task.state, task.counts) == (task.id, "done", {"finished": 2})
    with pytest.raises(moso.Error, match="not a function call"):
        next(task.results())
    with pytest.raises(moso.NotFound):
        moso.task("never-submitted")
    rows = until(lambda: [row for row in moso.history(by=["queue"], where={"task": task}) if row["finished"] == 2])
    assert rows[0]["queue"] == queue.name


def test_a_bad_file_is_found_and_the_rest_is_merged(queue: Queue, tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    for name in "abc":
        (tmp_path / "in" / name).write_text(name)
    queue.start_worker()
    task = moso.submit(
        "! grep -q b {inputs} && cat {inputs} > {output}",
        input=tmp_path / "in",
        files_per_job=3,
        output=tmp_path / "out",
        merge=("cat {inputs} > {output}", tmp_path / "all"),
        queue=queue.name,
        max_attempts=1,
    )
    assert not task.wait()
    assert task.retry(files_per_job=1) == 3 and not task.wait()
    task.retry(exclude=tmp_path / "in" / "b")
    assert task.wait() and task.state == "finished"
    assert [row["file"] for row in task.missing()] == [str(tmp_path / "in" / "b")]
    assert (tmp_path / "all").read_text() == "ac"


def test_the_output_of_a_running_call_is_followed(queue: Queue, pool: moso.Executor, tmp_path: Path) -> None:
    def train(go: Path) -> None:
        import time

        print("epoch 1")
        while not go.exists():
            time.sleep(0.05)
        print("epoch 2")

    future = pool.submit(train, tmp_path / "go")
    task = moso.task(until(queue.tasks)[0]["task_id"])
    lines, job = task.logs(follow=True), task.view()["first_job_id"]
    assert next(lines) == (job, "epoch 1")
    (tmp_path / "go").touch()
    assert list(lines) == [(job, "epoch 2")]
    future.result()
    assert [line for _, line in task.logs()] == ["epoch 1", "epoch 2"]


def test_a_task_limits_its_running_jobs_and_is_killed_with_its_downstream_tasks(queue: Queue) -> None:
    first = moso.submit("true", array="1-6%2", queue=queue.name, expires=datetime.now() + timedelta(hours=1))
    second = moso.submit("true", count=3, max_running=1, after_any=[first], queue=queue.name)
    other = moso.submit_jobs(["a", "b"], max_running=1, queue=queue.name)
    assert (first.max_running, second.max_running, other.max_running) == (2, 1, 1)
    first.max_running = 4
    assert first.view()["max_running"] == 4
    assert (first.kill(downstream=True), other.kill()) == (9, 2)


def test_a_retry_corrects_a_row_and_a_variable(queue: Queue) -> None:
    queue.start_worker()
    task = moso.submit('test {n} = 1 || test {n} = "$WANTED"', parameters=[{"n": 1}, {"n": 2}], max_attempts=1, queue=queue.name)
    assert not task.wait()
    assert task.retry(parameters=[{"n": 1}, {"n": 3}], env={"WANTED": "3"}) == 1
    assert task.wait()
    assert task.retry(finished=True, jobs=[1]) == 1
    assert task.wait()
    with pytest.raises(ValueError, match="no job at position 2"):
        task.retry(jobs=[2])


def test_a_task_has_parameters_a_build_and_scouts(queue: Queue, tmp_path: Path) -> None:
    (tmp_path / "source").write_text("built")
    queue.start_worker()
    task = moso.submit(
        "echo $(cat program) {mass} {seed} > {output}",
        parameters=[{"mass": 172.5}, {"mass": 173}],
        seed=7,
        send=tmp_path / "source",
        build="cp source program",
        output=tmp_path / "out" / "{index}.txt",
        scouts=1,
        retry_on="1:stop",
        queue=queue.name,
    )
    assert task.wait()
    assert [(tmp_path / f"out/{index}.txt").read_text() for index in (0, 1)] == ["built 172.5 7\n", "built 173 8\n"]
    assert moso.submit("echo {events}", events=25, events_per_job=10, queue=queue.name).view()["jobs"] == 3


def test_wrong_options_of_a_task_are_named(queue: Queue) -> None:
    cases: list[tuple[dict[str, Any], str]] = [
        ({"array": "1-6%0"}, "array="),
        ({"array": "1-6%2", "max_running": 3}, "two limits"),
        ({"array": "1-6", "count": 3}, "count or array"),
        ({"max_running": -1}, "at least 0"),
        ({"not_before": 1e9}, "datetime"),
        ({"expires": 1_800_000_000}, "datetime"),
        ({"size_per_job": 0}, "need an input"),
        ({"goal": "120%"}, "goal="),
        ({"pause_after": 5}, "needs pause_on"),
        ({"retry_on": ["137"]}, "retry_on="),
        ({"watch": 60}, "only files can be watched"),
    ]
    for keywords, message in cases:
        with pytest.raises(ValueError, match=message):
            moso.submit("true", queue=queue.name, **keywords)


def test_a_wait_can_time_out_and_shows_its_progress_in_a_notebook(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    shown: list[dict[str, str]] = []
    display = SimpleNamespace(display=lambda forms, **_: shown.append(forms))
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: SimpleNamespace(kernel=1), display=display))
    with pytest.raises(TimeoutError):
        moso.submit("true", count=3, queue=queue.name).wait(0.1, progress=True)
    assert shown[0]["text/html"].startswith('<progress value="0" max="3">')


def test_a_worker_pulls_its_jobs_and_leaves_the_others(queue: Queue) -> None:
    @moso.worker(queue=queue.name, slots=2, client=moso.Client(token_file=queue.cluster.worker))
    def run(job: moso.Job) -> object:
        if job.body == b"wait":
            until(lambda: job.must_stop)
        return 12 // int(job.body) if job.attempt > 1 or job.index else int("the first attempt fails")

    command = moso.submit("true", queue=queue.name)
    task, waits = moso.submit_jobs(["3", "0", b"4"], queue=queue.name), moso.submit_jobs(["wait"], queue=queue.name)
    thread = threading.Thread(target=run)
    thread.start()
    try:
        first, error, last = task.results(return_exceptions=True)
        until(lambda: any(job["state"] == "running" for job in waits.jobs()))
    finally:
        run.stop(at_once=True)
        thread.join()
    assert (first, type(error), last) == (4, ZeroDivisionError, 3)
    assert command.counts == waits.counts == {"activated": 1}


def test_the_import_loads_no_other_library() -> None:
    source = "import moso, sys; print(*sorted({name.split('.')[0] for name, module in sys.modules.items() if 'site-packages' in str(module)}))"
    assert set(printed(source).split()) - {"_distutils_hack"} <= {"moso", "cloudpickle"}


@pytest.mark.parametrize("interrupted", [False, True])
def test_an_interrupted_action_warns_of_its_count(interrupted: bool, caplog: pytest.LogCaptureFixture) -> None:
    client: Any = SimpleNamespace(kill=lambda *_: (2, interrupted), retry=lambda *_: (3, interrupted))
    task = moso.Task(client, 7)
    assert (task.kill(), task.retry()) == (2, 3)
    assert caplog.text.count("of task 7 was interrupted") == (2 if interrupted else 0)
