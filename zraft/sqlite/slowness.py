"""Tells Python's logger of a transaction that was slow because of the cluster or other writers."""

import logging
from contextlib import suppress
from contextvars import ContextVar

from zraft import clock

SLOW_MS = 1000

_logger = logging.getLogger("zraft.sqlite")
_is_reporting = ContextVar("zraft.sqlite.is_reporting", default=False)


class Timing:
    """Where the time of one transaction has gone."""

    def __init__(self) -> None:
        self.waited_ms = self.fetched_ms = 0
        self.turn_began_ms: int | None = None

    def note_turn(self, asked_ms: int) -> None:
        """Take note that the transaction has just got the turn."""
        self.turn_began_ms = clock.now_ms()
        self.waited_ms += self.turn_began_ms - asked_ms

    def end(self) -> str:
        """Return what was slow, if anything, and start again."""
        held_ms = 0 if self.turn_began_ms is None else clock.now_ms() - self.turn_began_ms
        times = self.waited_ms, held_ms, self.fetched_ms
        self.waited_ms, self.turn_began_ms, self.fetched_ms = 0, None, 0
        if max(times) <= SLOW_MS:
            return ""
        parts = "waited for the turn to write", "held the turn to write", "fetched blocks"
        pairs = zip(parts, times, strict=True)
        return " and ".join(f"{part} for {ms / 1000:.1f} s" for part, ms in pairs if ms > SLOW_MS)


def report(database: str, what: str) -> None:
    """Log a slow transaction. Its call must have ended: a handler may write to the database."""
    if _is_reporting.get():  # that write may be slow too
        return
    token = _is_reporting.set(True)
    try:
        with suppress(Exception):  # the caller would take it for a failure of the commit
            _logger.warning('a transaction of "%s" %s', database, what)
    finally:
        _is_reporting.reset(token)
