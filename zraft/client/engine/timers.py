"""The client's timers: deadlines, retries, and attempts whose reply is overdue.

Each repeatable request has a timer of its own (ADR 37). It waits a second for its first
attempt, and twice as long after each one that was overdue, up to eight seconds. That time starts
again while a large transfer advances on its connection (`zraft.client.engine.transfers`), and while
its node works on it (`zraft.client.engine.follow_ups`).

Almost every request ends long before any of its timers, so setting one must cost next to nothing,
and nothing is removed when a request ends. `due_ms` is a lower bound of all timers. Only once it
has passed does the core look at them, and compute it again; often it finds that nothing is due.

A pause of this process (SIGSTOP, a suspended machine, a blocked event loop) is no failure of the
cluster. When the shell wakes much later than scheduled, requests that would now time out get back
the time that they had left.
"""

from collections.abc import Collection, Iterable, Iterator
from heapq import heappop, heappush
from operator import attrgetter

from zraft.client.engine.nodes import MAX_WAIT_MS, SILENCE_MS, WATCH_MS
from zraft.client.engine.pending import Node, Pending

NEVER_MS = 1 << 62
STALL_MS = 50  # waking this late means that this process was paused
OVERDUE_MS = 500  # grace after `wait_ms` before a watch near its deadline tries another node
SEARCHED_PER_MS = 100  # attempts, so that the search for overdue ones takes little of the time

_deadline_of = attrgetter("deadline_ms")


class Timers:
    """The timers of pending requests. A request's `deadline_ms` may grow without notice."""

    def __init__(self) -> None:
        self.due_ms = NEVER_MS
        """No timer is due before this."""
        self.expiry_ms = NEVER_MS
        """No deadline is before this."""
        self._retries: list[tuple[int, int, Pending]] = []  # (when, request id, …)
        self._search_ms = NEVER_MS  # when `overdue` looks at the attempts in flight

    def wake_at(self, when_ms: int) -> None:
        """Have the core look at its timers at this time, or earlier."""
        if when_ms < self.due_ms:  # noqa: PLR1730  # `min` is slower
            self.due_ms = when_ms

    def add_deadline(self, deadline_ms: int) -> None:
        """Note the deadline of a new request."""
        if deadline_ms < self.expiry_ms:
            self.expiry_ms = deadline_ms
            self.wake_at(deadline_ms)

    def add_retry(self, pending: Pending, when_ms: int) -> None:
        """Have `retries` yield a request at this time."""
        heappush(self._retries, (when_ms, pending.request_id, pending))
        self.wake_at(when_ms)

    def expect_replies(self, when_ms: int) -> None:
        """Note that attempts were sent, none of which is overdue before this time."""
        if when_ms < self._search_ms:
            self._search_ms = when_ms
            self.wake_at(when_ms)

    def expired(self, requests: Collection[Pending], now_ms: int) -> list[Pending]:
        """Return the requests whose deadline has passed, the earliest first."""
        if now_ms < self.expiry_ms:
            return []
        later = (one.deadline_ms for one in requests if one.deadline_ms > now_ms)
        self.expiry_ms = min(later, default=NEVER_MS)
        return sorted((one for one in requests if one.deadline_ms <= now_ms), key=_deadline_of)

    def retries(self, now_ms: int) -> Iterator[Pending]:
        """Yield the requests whose pause is over."""
        while self._retries and self._retries[0][0] <= now_ms:
            pending = heappop(self._retries)[2]
            if not pending.done:
                yield pending

    def overdue(self, nodes: Iterable[Node], now_ms: int) -> list[tuple[Pending, Node]]:
        """Return the repeatable requests whose current attempt is overdue, and its node."""
        if now_ms < self._search_ms:
            return []
        found, next_ms, searched = [], NEVER_MS, 0
        for node in nodes:
            searched += len(node.in_flight)
            for pending in node.in_flight.values():
                if pending.repeatable and pending.target is None:
                    due_ms = reply_due_ms(pending, node)
                    if due_ms <= now_ms:
                        found.append((pending, node))
                    elif due_ms < next_ms:
                        next_ms = due_ms
        self._search_ms = max(next_ms, now_ms + searched // SEARCHED_PER_MS)
        return found

    def recompute(self, *others_ms: int) -> None:
        """Set `due_ms` to the earliest of these timers and some others."""
        self.due_ms = min(self.expiry_ms, self._search_ms, *others_ms)
        while self._retries and self._retries[0][2].done:
            heappop(self._retries)
        if self._retries:
            self.wake_at(self._retries[0][0])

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


def reply_due_ms(pending: Pending, node: Node) -> int:
    """Return when the current attempt of a request, in flight at `node`, becomes overdue."""
    since_ms, first_ms = pending.sent_ms, SILENCE_MS
    if pending.wait_ms:
        if pending.deadline_ms - since_ms >= WATCH_MS + 2 * SILENCE_MS:
            since_ms += WATCH_MS
        else:  # that would leave another node too little time
            since_ms, first_ms = max(since_ms, pending.wait_ends_ms), OVERDUE_MS
    since_ms = max(since_ms, node.progress_ms, pending.timed_from_ms)
    return since_ms + min(first_ms << pending.overdue, MAX_WAIT_MS)
