"""Says why results do not come, so that nobody waits for ever for a worker that the cluster lacks."""

from __future__ import annotations

import contextlib
import logging
import time

from . import _native
from .errors import Error

# After this time without a result, and then again and again, the cluster is asked why, in seconds.
PATIENCE = 5.0
log = logging.getLogger("moso")


class Warner:
    def __init__(self, client: _native.Client) -> None:
        self.client = client
        self.said = ""
        self.since = time.monotonic()

    def heard(self) -> None:
        self.since = time.monotonic()

    def waits_for(self, job: int) -> None:
        if time.monotonic() < self.since + PATIENCE:
            return
        self.heard()
        with contextlib.suppress(Error):
            why, has_no_place = self.client.explain(job)
            if has_no_place and why != self.said:
                self.said = why
                log.warning("moso: job %d waits: %s", job, why)
