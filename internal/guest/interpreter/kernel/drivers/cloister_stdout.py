"""A line-buffered standard output that batches bursts of lines. System calls are slow in a sandbox."""

from __future__ import annotations

import _thread
import contextlib
import functools
import io
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

BURST_LINES = 50
BURST_SECONDS = 0.05


class Output(io.BufferedWriter):
    """After BURST_LINES lines within BURST_SECONDS, suspends line buffering for the same time."""

    def __init__(self) -> None:
        raw = io.FileIO(1, "w", closefd=False)
        raw.name = "<stdout>"
        super().__init__(raw)
        self.lines, self.since, self.batching = 0, 0.0, False
        self.pid = os.getpid()
        self.fork_lock = threading.RLock()  # A child must not inherit a flush in progress.
        # The text layer's own buffer is not thread-safe.
        self.text = io.TextIOWrapper(self, "utf-8", "replace", line_buffering=True, write_through=True)
        vars(self.text)["mode"] = "w"

    def flush(self) -> None:
        super().flush()
        self.lines += 1
        if self.lines >= BURST_LINES and not self.batching:
            before, self.since, self.lines = self.since, time.monotonic(), 0
            # A pool kills its workers, which would lose their batches.
            if self.since - before < BURST_SECONDS and os.getpid() == self.pid:
                self.start_batch()

    def start_batch(self) -> None:
        # The process may be out of threads, and a cell may have detached the stream.
        with self.fork_lock, contextlib.suppress(RuntimeError, ValueError):
            _thread.start_new_thread(self.end_batch_later, ())
            self.batching = True
            self.text.reconfigure(line_buffering=False)

    def end_batch_later(self) -> None:
        time.sleep(BURST_SECONDS)
        self.end_batch()

    def end_batch(self) -> None:
        with self.fork_lock:
            if self.batching:
                with contextlib.suppress(OSError, RuntimeError, ValueError):
                    self.text.reconfigure(line_buffering=True)
                    super().flush()  # what other threads have printed meanwhile
                self.lines, self.since, self.batching = 0, time.monotonic(), False

    def after_batch(self, function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            self.end_batch()
            return function(*args, **kwargs)

        return wrapper


def install() -> None:
    """Replaces sys.stdout. A batch ends before another process can write, and before an exit."""
    output = Output()
    vars(sys).update(stdout=output.text, __stdout__=output.text)
    for owner, name in ((os, "system"), (os, "_exit"), (subprocess.Popen, "__init__")):
        wrapper = output.after_batch(getattr(owner, name))
        if owner is os:
            wrapper.__module__ = "os"  # for pickle
        setattr(owner, name, wrapper)
    lock = output.fork_lock
    os.register_at_fork(before=output.end_batch)  # These hooks run in reverse order.
    os.register_at_fork(before=lock.acquire, after_in_parent=lock.release, after_in_child=lock.release)
