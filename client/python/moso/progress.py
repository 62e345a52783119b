"""Shows how far a task is, in a terminal, in a notebook or in a log."""

from __future__ import annotations

import html
import shutil
import sys
import time
from typing import Any

BAR_CHARS = 20
# A log gets a line this often, in seconds.
LOG_EVERY = 30.0


class Display:
    def __init__(self) -> None:
        self.handle: Any = None
        self.unprinted = ""
        self.printed_at = -LOG_EVERY
        self.is_in_line = False

    def show(self, ended: int, jobs: int, text: str) -> None:
        # A notebook has imported it, and other programs shall not pay for that.
        ipython = sys.modules.get("IPython")
        if ipython and hasattr(ipython.get_ipython(), "kernel"):
            markup = f'<progress value="{ended}" max="{max(jobs, 1)}"></progress> {html.escape(text)}'
            forms = {"text/plain": text, "text/html": markup}
            if self.handle is None:
                self.handle = ipython.display.display(forms, raw=True, display_id=True)
            else:
                self.handle.update(forms, raw=True)
        elif sys.stderr.isatty():
            line = f"[{'#' * (BAR_CHARS * ended // max(jobs, 1)):<{BAR_CHARS}}] {text}"
            print(f"\r\x1b[K{line[: shutil.get_terminal_size().columns - 1]}", end="", file=sys.stderr, flush=True)
            self.is_in_line = True
        elif time.monotonic() >= self.printed_at + LOG_EVERY:
            print(text, file=sys.stderr, flush=True)
            self.unprinted, self.printed_at = "", time.monotonic()
        else:
            self.unprinted = text

    def end(self) -> None:
        if self.is_in_line or self.unprinted:
            print(self.unprinted, file=sys.stderr, flush=True)
