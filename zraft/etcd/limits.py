"""The gateway's limits, and the memory budget that all its connections share."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from zraft import clock
from zraft.config import KIB, MIB

STALLED_MS = 2_000  # without reading any of its backlog, until a connection may be closed


class Limits(NamedTuple):
    """What one gateway accepts."""

    message_bytes: int = 2 * MIB
    json_bytes: int = 3 * MIB
    header_bytes: int = 64 * KIB
    handshake_ms: int = 10_000
    connections: int = 1_000
    streams: int = 5_000  # of one connection
    watches: int = 5_000
    memory_bytes: int = 256 * MIB
    resets_per_s: int = 1_000  # of one connection


class Consumer(Protocol):
    """A connection, as far as its unsent responses are concerned."""

    backlog_bytes: int
    drained_ms: int
    """When the client last read something, or the backlog began."""

    def abort(self) -> None:
        """Close the connection, and drop its backlog."""
        ...


class MemoryBudget:
    """Counts the bytes of requests being read, responses being built, and responses not yet sent.

    When it is exhausted, clients that have stopped reading lose their connections first, so that
    they cannot starve the others.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.consumers: set[Consumer] = set()

    def has_room(self, size_bytes: int) -> bool:
        """Return whether so many more bytes fit, after closing stalled connections if needed."""
        if self.used_bytes + size_bytes > self.limit_bytes >= size_bytes:
            since_ms = clock.now_ms() - STALLED_MS
            stalled = [c for c in self.consumers if c.backlog_bytes and c.drained_ms <= since_ms]
            stalled.sort(key=lambda consumer: consumer.backlog_bytes)
            while stalled and self.used_bytes + size_bytes > self.limit_bytes:
                stalled.pop().abort()
        return self.used_bytes + size_bytes <= self.limit_bytes
