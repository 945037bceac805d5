"""The gateway's limits, and the memory budget that all its connections share."""

from collections import OrderedDict
from typing import NamedTuple, Protocol

from zraft import clock
from zraft.config import KIB, MIB
from zraft.etcd.rpc.list_queue import ListQueue

STALLED_MS = 2_000  # without reading its backlog or sending its request, until a client is evicted
SMALL_BYTES = 64 * KIB
SMALL_SHARE = 8  # one part in so many of the budget is kept for small reservations
MIN_MEMORY_BYTES = 16 * MIB  # with less, the largest write or a watch might never find room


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
    failed_logins_per_s: int = 10  # of one connection


class RateCounter:
    """Counts events in windows of a second, each of which begins with an event."""

    def __init__(self) -> None:
        self._ends_ms = self._count = 0

    @property
    def count(self) -> int:
        """The events of the current window."""
        return self._count if self._count and clock.now_ms() < self._ends_ms else 0

    def add(self) -> int:
        """Count an event, and return the new count."""
        if not self.count:
            self._ends_ms, self._count = clock.now_ms() + 1000, 0
        self._count += 1
        return self._count


class Allowance:
    """A token bucket: it allows a burst of events, and then so many in a second."""

    def __init__(self, per_s: int, *, burst: int) -> None:
        self._per_s = per_s
        self._burst = burst
        self._left = float(burst)
        self._counted_ms = clock.now_ms()

    def take(self) -> bool:
        """Return whether one more event is allowed, and count it if so."""
        now_ms = clock.now_ms()
        earned = (now_ms - self._counted_ms) * self._per_s / 1000
        self._left, self._counted_ms = min(self._burst, self._left + earned), now_ms
        if self._left < 1:
            return False
        self._left -= 1
        return True


class WaitingCall(Protocol):
    """A call that holds memory while it waits."""

    def evict(self) -> None:
        """Release the memory at once, and end the call."""
        ...


class Consumer(Protocol):
    """A connection, as far as its unsent responses are concerned."""

    backlog_bytes: int
    drained_ms: int
    """When the client last read something, or the backlog began."""

    def count_backlog(self) -> None:
        """Bring both up to date."""
        ...

    def evict(self) -> None:
        """Drop the backlog, with the calls or the connection that it belongs to."""
        ...


class MemoryBudget:
    """Counts the bytes of requests being read, responses being built, and responses not yet sent.

    When it is exhausted, clients that have stopped sending or reading are evicted, so that they
    cannot starve the others. Until then, small calls use a share that is kept for them.
    """

    def __init__(self, limit_bytes: int, stalled_ms: int = STALLED_MS) -> None:
        self.limit_bytes = limit_bytes
        self._stalled_ms = stalled_ms
        self.senders: OrderedDict[WaitingCall, int] = OrderedDict()
        """The calls that wait for input or for admission, and since when; the oldest first."""
        self.expendable: OrderedDict[WaitingCall, int] = OrderedDict()
        """Likewise, calls that may be ended whenever their memory is needed."""
        self.used_bytes = 0
        self.consumers: set[Consumer] = set()
        self.lists = ListQueue(self)

    def can_ever_hold(self, size_bytes: int) -> bool:
        """Return whether one call could reserve so much if it were alone."""
        return size_bytes <= self.limit_bytes - self.limit_bytes // SMALL_SHARE

    def has_room(self, size_bytes: int, held_bytes: int = 0) -> bool:
        """Return whether more bytes fit for a call that holds some, after evictions if needed."""
        most_used_bytes = self.limit_bytes - size_bytes
        is_small = held_bytes + size_bytes <= SMALL_BYTES
        if not is_small:
            most_used_bytes -= self.limit_bytes // SMALL_SHARE
        if self.used_bytes > most_used_bytes >= 0:
            now_ms = clock.now_ms()
            self._evict_calls(self.senders, now_ms - self._stalled_ms, most_used_bytes)
            self._evict_readers(now_ms - self._stalled_ms, most_used_bytes)
            if is_small:  # many small uploads that have just begun must not fill the share either
                self._evict_calls(self.senders, now_ms, most_used_bytes)
                self._evict_calls(self.expendable, now_ms, most_used_bytes)
        return self.used_bytes <= most_used_bytes

    def _evict_calls(
        self, calls: OrderedDict[WaitingCall, int], since_ms: int, most_used_bytes: int
    ) -> None:
        while (
            self.used_bytes > most_used_bytes and calls and next(iter(calls.values())) <= since_ms
        ):
            calls.popitem(last=False)[0].evict()

    def _evict_readers(self, since_ms: int, most_used_bytes: int) -> None:
        if self.used_bytes <= most_used_bytes:
            return
        behind = [consumer for consumer in self.consumers if consumer.backlog_bytes]
        for consumer in behind:
            consumer.count_backlog()
        stalled = [c for c in behind if c.backlog_bytes and c.drained_ms <= since_ms]
        stalled.sort(key=lambda consumer: consumer.backlog_bytes)
        while stalled and self.used_bytes > most_used_bytes:
            stalled.pop().evict()
