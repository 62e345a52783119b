"""Periodic commands and jobs."""

from __future__ import annotations

from pathlib import Path

import moso
import pytest
from conftest import Queue, until

EVERY_SECOND = "* * * * * *"


def test_a_later_run_replaces_the_output_and_keeps_the_log(queue: Queue, tmp_path: Path) -> None:
    queue.start_worker()
    command = ["sh", "-c", 'echo $MOSO_TASK_ID | tee "$0"', "{output}"]
    schedule = moso.schedule("tee", EVERY_SECOND, command, queue=queue.name, output=tmp_path / "out/{index}", stdout=tmp_path)
    first = until(lambda: schedule.last_task)
    until(lambda: schedule.view()["last_task_id"] != first.id)
    schedule.pause()
    last = until(lambda: schedule.last_task)
    schedule.remove()
    for task in (first, last):
        assert task.wait()
        assert (tmp_path / f"{task.id}.0.out").read_text() == f"{task.id}\n"
    assert (tmp_path / "out/0").read_text() == f"{last.id}\n"


def test_a_schedule_is_found_paused_replaced_and_removed(queue: Queue) -> None:
    schedule = moso.schedule("yearly", "0 9 1 1 *", "true", queue=queue.name, time_zone="Asia/Tokyo")
    assert [time.hour for time in schedule.next_runs] == [0] * 5
    assert "yearly" in [found.name for found in moso.schedules(owner=schedule.owner)]
    moso.get_schedule("yearly").pause()
    assert moso.schedule("yearly", "0 9 1 1 *", "true", queue=queue.name, count=2, expires_after="1h").next_runs == []
    schedule.resume()
    shown = queue.cluster.run("schedule", "show", "yearly")
    assert (shown["paused"], shown["jobs"], shown["expires_after_ms"]) == (False, 2, 3_600_000)
    schedule.remove()
    with pytest.raises(moso.NotFound):
        moso.get_schedule("yearly")


def test_a_scheduled_job_has_its_kind_payload_and_options(queue: Queue) -> None:
    schedule = moso.Queue(queue.name).schedule("digest", EVERY_SECOND, "mail", {"to": "ann"}, priority=7)
    task = until(lambda: schedule.last_task)
    schedule.remove()
    shown = queue.cluster.run("task", task.id)
    assert (shown["priority"], shown["typed"]) == (7, {"kind": "mail", "payload": '{"to":"ann"}', "value": None})


def test_a_queue_lists_its_schedules_and_runs_one_at_once(queue: Queue) -> None:
    jobs = moso.Queue(queue.name)
    jobs.schedule("report", "@yearly", "mail", cores=2, task_name="annual")
    [schedule] = jobs.schedules()
    assert moso.Queue(Queue(queue.cluster).name).schedules() == []
    task = schedule.run_now()
    schedule.remove()
    assert (queue.cluster.run("task", task.id)["name"], jobs.jobs("mail").count()) == ("annual-manual", 1)


def test_mistakes_are_refused(queue: Queue, tmp_path: Path) -> None:
    with pytest.raises(moso.Error, match="cron expression"):
        moso.schedule("wrong", "nightly", "true", queue=queue.name)
    with pytest.raises(ValueError, match="every run"):
        moso.schedule("wrong", "@daily", "true", queue=queue.name, stdout=tmp_path / "log")
