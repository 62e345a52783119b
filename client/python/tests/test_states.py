"""The words for states, and the counts that have them."""

from __future__ import annotations

import moso
import pytest
from conftest import Queue

STATES = ["scheduled", "retrying", "waiting", "held", "ready", "running", "finished", "failed", "cancelled", "closed"]


def test_each_count_equals_the_list_of_its_state(queue: Queue) -> None:
    jobs = moso.Queue(queue.name)
    for _ in range(3):
        jobs.enqueue("mail")
    for _ in range(2):
        jobs.enqueue("mail", delay="1h")
    jobs.enqueue("mail").cancel()
    expected = {"ready": 3, "scheduled": 2, "cancelled": 1}
    [row] = jobs.counts()
    for state in STATES:
        selected = jobs.jobs("mail", state=state)
        assert [job["state"] for job in selected.list()] == [state] * expected.get(state, 0)
        assert selected.count() == expected.get(state, 0)
        assert state == "finished" or row[state] == expected.get(state, 0)
    for words, count in [("Deferred", 2), ("killed", 1), ("ready,scheduled", 5), (["activated", "cancelled"], 4)]:
        assert jobs.jobs(state=words).count() == len(jobs.jobs(state=words).list()) == count
    with pytest.raises(ValueError, match="asleep"):
        jobs.jobs(state="asleep").count()
    with pytest.raises((ValueError, moso.Error), match="empty set of states"):
        jobs.jobs(state=[]).cancel()
