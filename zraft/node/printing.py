"""Turn what a user's code prints into events of the node's log, `machine.printed`.

A `print` must do the same on every node. So it does not fail on a full disk, and it only queues its
text: the events are written between two iterations. stderr is left alone. It goes to the file `err`
at once, which `zraft logs` shows too.
"""

import io
import os
import sys
from collections.abc import Buffer, Callable
from contextlib import suppress
from typing import ClassVar

lazy from zraft.node.replays import Replays

LINES_PER_S = 100
"""More would soon push the node's own events out of the log, so they go to `err`."""
MAX_LINE_BYTES = 2000
_WINDOW_MS = 1000


class PrintedLines(io.FileIO):
    """The bytes below `sys.stdout`. Its descriptor gets the lines that do not fit into the log."""

    current: ClassVar[PrintedLines | None] = None
    """Those of this process, once it has called `capture_stdout`."""

    def __init__(self, stdout: io.TextIOWrapper) -> None:
        super().__init__(stdout.fileno(), "w", closefd=False)
        # Another encoding would change which texts make `print` raise.
        self.text = io.TextIOWrapper(self, stdout.encoding, stdout.errors, line_buffering=True)
        """The replacement of `sys.stdout`."""
        self.replays: Replays | None = None
        self._lines: list[tuple[bytes, int]] = []  # each with the entry that was next to apply
        self._allowed = LINES_PER_S  # for the rest of the window
        self._window_end_ms = 0

    def write(self, buffer: Buffer, /) -> int:
        """Queue the lines of this text, as far as the limits allow."""
        data = bytes(buffer)
        # No call here: it would count towards the recursion limit of the user's command.
        replica = None if self.replays is None else self.replays.replica
        index = 0 if replica is None else replica.applied.index + 1
        for line in filter(None, data.splitlines()):
            if self._allowed > 0 and len(line) <= MAX_LINE_BYTES:
                self._allowed -= 1
                self._lines.append((line, index))
            else:
                with suppress(OSError):
                    os.write(self.fileno(), line + b"\n")
        return len(data)

    def report(self, emit: Callable[..., None], now_ms: int) -> None:
        """Write the queued lines as events."""
        with suppress(ValueError):  # the user's code has closed or detached it
            self.text.flush()  # the last line may lack its end
        lines, self._lines = self._lines, []
        for line, index in lines:
            mark = self.replays.mark(index) if self.replays and index else {}
            emit("machine.printed", text=line.decode(errors="replace"), **mark)
        if now_ms >= self._window_end_ms:
            self._window_end_ms = now_ms + _WINDOW_MS
            self._allowed = LINES_PER_S


def capture_stdout() -> None:
    """Replace `sys.stdout`. Do this before a user's module can keep a reference to it."""
    if isinstance(sys.stdout, io.TextIOWrapper):  # it is None if descriptor 1 was closed
        PrintedLines.current = PrintedLines(sys.stdout)
        sys.stdout = PrintedLines.current.text
