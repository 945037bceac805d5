"""What a node with a user's code does to make that code as easy to debug as any function.

It explains exceptions to their callers, logs what the code prints, and measures its coverage.
"""

import os
from collections.abc import Callable

from zraft import clock
from zraft.machine.explanations import explanations
from zraft.node.printing import PrintedLines
from zraft.node.replays import Replays
from zraft.system.line_coverage import NodeCoverage


class DebuggingAids:
    """Turns the three aids on. Create it before the first entry is applied."""

    def __init__(self, emit: Callable[..., None]) -> None:
        explanations.is_enabled = True
        self._emit = emit
        self._coverage = NodeCoverage.begin(os.environ)
        self.before_replies = None if self._coverage is None else self._coverage.save
        """What to call before replies are sent: a test may kill the node as soon as it has one."""

    def mark_with(self, replays: Replays) -> None:
        """Mark what old entries print from now on."""
        if PrintedLines.current is not None:
            PrintedLines.current.replays = replays

    def on_iteration(self) -> None:
        """Write what is due."""
        now_ms = clock.now_ms()
        if PrintedLines.current is not None:
            PrintedLines.current.report(self._emit, now_ms)
        if self._coverage is not None:
            self._coverage.save_if_due(now_ms)
