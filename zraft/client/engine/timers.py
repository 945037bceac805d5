"""The client's timers: deadlines, retries, and watch requests whose reply is overdue.

Almost every request ends long before any of its timers, so setting one must cost next to nothing,
and nothing is removed when a request ends. `due_ms` is a lower bound of all timers. Only once it
has passed does the core look at them, and compute it again; often it finds that nothing is due.

A pause of this process (SIGSTOP, a suspended machine, a blocked event loop) is no failure of the
cluster. When the shell wakes much later than scheduled, requests that would now time out get back
the time that they had left.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from heapq import heappop, heappush
from operator import attrgetter

from zraft.client.engine.nodes import SILENCE_MS
from zraft.client.engine.pending import Node, Pending

NEVER_MS = 1 << 62
STALL_MS = 50  # waking this late means that this process was paused
OVERDUE_MS = 500  # grace after `wait_ms` before a watch near its deadline tries another node

_deadline_of = attrgetter("deadline_ms")


class Timers:
    """The timers of pending requests. A request's `deadline_ms` may grow without notice."""

    def __init__(self) -> None:
        self.due_ms = NEVER_MS
        """No timer is due before this."""
        self._expiry_ms = NEVER_MS  # no deadline is before this
        self._retries: list[tuple[int, int, Pending]] = []  # (when, request id, …)
        self._overdue: list[tuple[int, int, Pending]] = []  # (when, wire id, …)

    def wake_at(self, when_ms: int) -> None:
        """Have the core look at its timers at this time, or earlier."""
        if when_ms < self.due_ms:  # noqa: PLR1730  # `min` is slower
            self.due_ms = when_ms

    def add_deadline(self, deadline_ms: int) -> None:
        """Note the deadline of a new request."""
        if deadline_ms < self._expiry_ms:
            self._expiry_ms = deadline_ms
            self.wake_at(deadline_ms)

    def add_retry(self, pending: Pending, when_ms: int) -> None:
        """Have `retries` yield a request at this time."""
        heappush(self._retries, (when_ms, pending.request_id, pending))
        self.wake_at(when_ms)

    def expect_reply(self, pending: Pending, when_ms: int) -> None:
        """Have `overdue` yield the node of a watch request, unless it replies by this time."""
        heappush(self._overdue, (when_ms + OVERDUE_MS, pending.wire_id, pending))
        self.wake_at(when_ms + OVERDUE_MS)

    def expired(self, requests: Collection[Pending], now_ms: int) -> list[Pending]:
        """Return the requests whose deadline has passed, the earliest first."""
        if now_ms < self._expiry_ms:
            return []
        later = (one.deadline_ms for one in requests if one.deadline_ms > now_ms)
        self._expiry_ms = min(later, default=NEVER_MS)
        return sorted((one for one in requests if one.deadline_ms <= now_ms), key=_deadline_of)

    def retries(self, now_ms: int) -> Iterator[Pending]:
        """Yield the requests whose pause is over."""
        while self._retries and self._retries[0][0] <= now_ms:
            pending = heappop(self._retries)[2]
            if not pending.done:
                yield pending

    def overdue(self, now_ms: int) -> Iterator[Node]:
        """Yield the nodes that should have replied to a watch request by now."""
        while self._overdue and self._overdue[0][0] <= now_ms:
            _, wire_id, pending = heappop(self._overdue)
            if pending.node is None or pending.wire_id != wire_id:
                continue
            if pending.wait_ends_ms > now_ms - OVERDUE_MS and pending.was_renewed:
                self.expect_reply(pending, pending.wait_ends_ms)
            else:
                yield pending.node

    def recompute(self, *others_ms: int) -> None:
        """Set `due_ms` to the earliest of these timers and some others."""
        self.due_ms = min(self._expiry_ms, *others_ms)
        for heap in (self._retries, self._overdue):
            while heap and heap[0][2].done:
                heappop(heap)
            if heap:
                self.wake_at(heap[0][0])

    def forgive_stall(self, requests: Iterable[Pending], ran_ms: int, now_ms: int) -> None:
        """Postpone deadlines after a pause of this process, which last ran at `ran_ms`.

        A request gets back the time that it had left, but no more than four times the delay, and
        half as much with each further stall: a loop that is always late still sees its timeouts.
        """
        wake_ms, self.due_ms = self.due_ms, now_ms
        for pending in requests:
            late_ms = now_ms - max(wake_ms, pending.submitted_ms)
            left_ms = pending.deadline_ms - max(ran_ms, pending.submitted_ms)
            deadline_ms = now_ms + (min(left_ms, 4 * late_ms) >> pending.stalls)
            if pending.deadline_ms < min(deadline_ms, now_ms + SILENCE_MS) and late_ms >= STALL_MS:
                pending.deadline_ms, pending.stalls = deadline_ms, pending.stalls + 1
