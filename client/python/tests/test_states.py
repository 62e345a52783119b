"""The words for states, and the counts that have them."""

from __future__ import annotations

from typing import get_args

import moso
from conftest import Queue
from moso.queries import State


def test_each_count_equals_the_list_of_its_state(queue: Queue) -> None:
    jobs = moso.Queue(queue.name)
    for _ in range(3):
        jobs.enqueue("mail")
    for _ in range(2):
        jobs.enqueue("mail", delay="1h")
    jobs.enqueue("mail").cancel()
    expected = {"ready": 3, "scheduled": 2, "cancelled": 1}
    [row] = jobs.counts()
    for state in get_args(State):
        selected = jobs.jobs("mail", state=state)
        assert [job["state"] for job in selected.list()] == [state] * expected.get(state, 0)
        assert selected.count() == expected.get(state, 0)
        assert state == "finished" or row[state] == expected.get(state, 0)
