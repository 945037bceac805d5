"""Turns a call into the core that never returns into a failed check, with its place."""

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

from zraft import core

CORE = Path(core.__file__).parent
TIMEOUT_S = 2.0  # of processor time; a call takes well under a millisecond


class EndlessLoop(AssertionError):
    """A call into the core was still running after `TIMEOUT_S`."""


@contextmanager
def watchdog() -> Iterator[None]:
    """Raise `EndlessLoop` inside a call into the core that two looks in a row find running."""
    if sys.platform == "emscripten":  # in a browser, no timer interrupts Python
        yield
        return
    seen: FrameType | None = None

    def look(_signal: int, frame: FrameType | None) -> None:
        nonlocal seen
        before, seen = seen, _outermost_in_core(frame)
        if seen is not None and seen is before:
            raise EndlessLoop

    handler = signal.signal(signal.SIGVTALRM, look)
    signal.setitimer(signal.ITIMER_VIRTUAL, TIMEOUT_S, TIMEOUT_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, handler)


def _outermost_in_core(frame: FrameType | None) -> FrameType | None:
    found = None
    while frame is not None:
        if Path(frame.f_code.co_filename).parent == CORE:
            found = frame
        frame = frame.f_back
    return found
