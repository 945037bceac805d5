"""Watched queries: reads that wait until their result changes (ADR 26).

A request names a query, and the fingerprint of the result that its client has. It comes here as a
linearizable read whose index is applied. So whatever it is told is at least as new as anything that
its client had seen or written before, on any node. It gets one reply: another result, or no news.

The watchers of one query share its runs. Only the fingerprint of a result is kept, and no query
runs until the replies of the last run have left. So a node holds one result at a time.
A query is due after any entry; that of a class beside the store only after a change of that class.
It may also read the log time, so it runs for each new request, unless no entry has been applied.

The queries that are due share a time slice by fair queueing. The virtual time is the time that each
would have had with an equal share, and a query is queued at that plus the cost of its last run. A
cheap query thus overtakes costly ones, and none starves, because every run adds virtual time.

A query of a database that is too long for the node runs in its worker, while entries are applied.
Its result may then be too old for the watchers that have come meanwhile, so they get another run.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import count

from zraft.machine.apply import LONG_ANSWER
from zraft.machine.objects.addressed import decode_addressed, is_addressed
from zraft.machine.replica import Replica
from zraft.node.server.ports import RunInWorker, Usage
from zraft.node.server.reads.watches import MAX_ANSWERS, MAX_BYTES, WatchReply
from zraft.node.server.requests.tickets import Ticket
from zraft.protocol.client import Code
from zraft.protocol.entries import pack
from zraft.protocol.watched_queries import (
    FINGERPRINT_BYTES,
    TOO_SLOW,
    QueryNews,
    decode_watched_query,
)

SLICE_NS = 5_000_000  # per iteration, for all queries; the last one may exceed it
MIN_COST_NS = 100_000  # in the queue, and so also the guess for a query that has not run yet
MAX_HELD_BYTES = 16 << 20  # of the requests that wait
MAX_IDLE = 10_000  # queries that are remembered without a watcher
OVERRUN_POINTS = 2  # for a run that alone exceeds the slice; any other run takes one point off
MAX_POINTS = 3 * OVERRUN_POINTS
RETURN_MS = 1000  # for which a long run waits for watchers that have left in order to ask again

NO_NEWS = pack(QueryNews())


@dataclass(slots=True, eq=False)
class _Query:
    """A query without its text. It outlives its watchers, who leave with every reply."""

    key: bytes
    watchers: dict[Ticket, bytes] = field(default_factory=dict)  # and what each has seen
    fingerprint: bytes = b""  # of its last result
    ran_at: int = -1  # the index of the state that gave this result
    subject: str = ""  # the class beside the store that it reads; empty for the machine
    cost_ns: int = MIN_COST_NS
    points: int = 0
    is_queued: bool = False  # here, or for the worker


@dataclass(slots=True)
class _LongRun:
    """A run of a watched query in the worker. Implements `QueryWaiter`."""

    query: _Query
    on_end: Callable[[_LongRun, Code, bytes, int, int], None]
    watchers: frozenset[Ticket] = frozenset()  # when it began
    began_ms: int = 0
    watched_ms: int = 0

    def is_waiting(self, now_ms: int) -> bool:
        if self.query.watchers:
            self.watched_ms = now_ms
        return now_ms < self.watched_ms + RETURN_MS

    def begin(self, now_ms: int) -> bool:
        self.watchers = frozenset(self.query.watchers)
        self.began_ms = self.watched_ms = now_ms
        self.query.is_queued = bool(self.watchers)
        return self.query.is_queued

    def end(self, code: Code, body: bytes, index: int, now_ms: int) -> None:
        self.on_end(self, code, body, index, now_ms)


class WatchedQueries:
    """The pending watched queries. `RequestRouter` owns their tickets."""

    def __init__(
        self, replica: Replica, usage: Usage | None, run_in_worker: RunInWorker | None
    ) -> None:
        """Without `usage`, all elapsed time counts as processor time."""
        self.pending: dict[Ticket, _Query] = {}
        """All tickets. While this is empty, nothing else needs to be called."""
        self.has_more = False
        """Whether `answers` has work left for the next iteration."""
        self._run_in_worker = run_in_worker
        self._replica = replica
        self._usage = usage
        self._held_bytes = 0
        self._watched: dict[bytes, _Query] = {}
        self._idle: OrderedDict[bytes, _Query] = OrderedDict()  # the oldest first
        self._index = 0  # at which the watchers of `_current` have the newest result
        self._current: defaultdict[str, dict[_Query, None]] = defaultdict(dict)  # by subject
        self._queue: list[tuple[int, int, _Query]] = []  # a heap of the other watched queries
        self._restores = replica.restores
        self._virtual_ns = 0
        self._order = count()
        self._outbox: dict[Ticket, WatchReply] = {}

    def has_room(self, ticket: Ticket, limit: int) -> bool:
        """Return whether another request may wait."""
        size_bytes = self._held_bytes + len(ticket.request.body)
        return len(self.pending) < limit and size_bytes <= MAX_HELD_BYTES

    def add(self, ticket: Ticket) -> None:
        """Register a read whose index is applied; DecodeError if it is no watched query."""
        asked = decode_watched_query(ticket.request.body)
        key = _fingerprint(asked.query)
        query = self._watched.get(key) or self._idle.pop(key, None) or _Query(key)
        self._watched[key] = self.pending[ticket] = query
        self._held_bytes += len(ticket.request.body)
        query.watchers[ticket] = asked.seen
        if query.is_queued:
            return
        if query.ran_at == self._replica.applied.index and query.fingerprint == asked.seen:
            self._current[query.subject][query] = None
        else:
            self._current[query.subject].pop(query, None)
            self._enqueue(query)

    def remove(self, ticket: Ticket) -> None:
        """Unregister a ticket."""
        query = self.pending.pop(ticket)
        self._held_bytes -= len(ticket.request.body)
        if self._outbox.pop(ticket, None) is None:
            self._detach(query, ticket)

    def expire(self, ticket: Ticket) -> None:
        """Let a watcher ask again. Its query keeps its place in the queue."""
        if ticket not in self._outbox:
            self._reply([ticket], Code.OK, NO_NEWS)

    def answers(self, clock_ns: Callable[[], int], *, has_leader: bool) -> list[WatchReply]:
        """Run queries for one time slice, and return replies. The caller removes their tickets.

        A node without a leader may be cut off. Its watchers ask again, and so find that out.
        """
        if not has_leader and self._watched:
            self._reply([one for one in self.pending if one not in self._outbox], Code.OK, NO_NEWS)
        if self._restores != self._replica.restores:
            self._forget_results()
        if self._index != self._replica.applied.index:
            self._enqueue_changed()
        replies: list[WatchReply] = []
        ends_ns, used_bytes = clock_ns() + SLICE_NS, 0
        unsent = [*self._outbox.values()]
        unsent.reverse()
        while len(replies) < MAX_ANSWERS and used_bytes < MAX_BYTES:
            if unsent:
                replies.append(unsent.pop())
                used_bytes += len(replies[-1].body)
            elif self._queue and clock_ns() < ends_ns:
                unsent = self._run_next(clock_ns)[::-1]
            else:
                break
        self.has_more = bool(unsent or self._queue)
        return replies

    def _forget_results(self) -> None:
        """Run every query again, because a snapshot may have another state at the same index."""
        self._restores = self._replica.restores
        for query in (*self._watched.values(), *self._idle.values()):
            query.ran_at = -1
        for queries in self._current.values():
            for query in queries:
                self._enqueue(query)
            queries.clear()

    def _enqueue_changed(self) -> None:
        since, self._index = self._index, self._replica.applied.index
        for subject, queries in self._current.items():
            if not subject or self._replica.objects.changed_at(subject) > since:
                for query in queries:
                    self._enqueue(query)
                queries.clear()

    def _enqueue(self, query: _Query) -> None:
        query.is_queued = True
        heappush(self._queue, (self._virtual_ns + query.cost_ns, next(self._order), query))

    def _run_next(self, clock_ns: Callable[[], int]) -> list[WatchReply]:
        """Run the first query of the queue; return the replies to those who lack its result."""
        _, _, query = heappop(self._queue)
        query.is_queued = False
        if not query.watchers:
            return []
        request = decode_watched_query(next(iter(query.watchers)).request.body).query
        code, result, cost_ns = self._measure(request, clock_ns)
        is_long = code is not Code.OK and result == LONG_ANSWER
        if (is_long or not code) and is_addressed(request) and not self._replica.runs_users_code:
            query.subject = decode_addressed(request).name
        if is_long and self._run_in_worker is not None:
            query.is_queued = True
            self._run_in_worker(request, _LongRun(query, self._on_long_run))
            return []
        if refusals := self._charge(query, code, result, cost_ns):
            return refusals
        query.ran_at, query.fingerprint = self._index, _fingerprint(result)
        self._current[query.subject][query] = None
        behind = [ticket for ticket, seen in query.watchers.items() if seen != query.fingerprint]
        return self._reply(behind, code, pack(QueryNews(query.fingerprint, result)))

    def _on_long_run(
        self, run: _LongRun, code: Code, result: bytes, index: int, now_ms: int
    ) -> None:
        """Queue the replies to a run in the worker, which has read the state at `index`."""
        query, replica = run.query, self._replica
        query.is_queued = False
        cost_ns = (now_ms - run.began_ms) * 1_000_000 if index else 0
        if self._charge(query, code, result, cost_ns) or code is not Code.OK:
            return
        query.ran_at, query.fingerprint = index, _fingerprint(result)
        is_latest = index == replica.applied.index
        served = [ticket for ticket in query.watchers if is_latest or ticket in run.watchers]
        is_unchanged = bool(query.subject) and replica.objects.changed_at(query.subject) <= index
        if not is_latest and not (is_unchanged and len(served) == len(query.watchers)):
            self._enqueue(query)
        elif query.watchers:
            self._current[query.subject][query] = None
        behind = [ticket for ticket in served if query.watchers[ticket] != query.fingerprint]
        self._reply(behind, code, pack(QueryNews(query.fingerprint, result)))

    def _charge(self, query: _Query, code: Code, result: bytes, cost_ns: int) -> list[WatchReply]:
        """Count a run's cost. If the run has failed or was too slow, refuse all watchers."""
        query.cost_ns = max(MIN_COST_NS, min(cost_ns, SLICE_NS))
        self._virtual_ns += 1 + query.cost_ns // (len(self._queue) + 1)
        query.points += OVERRUN_POINTS if cost_ns > SLICE_NS else -1
        query.points = max(0, min(query.points, MAX_POINTS))
        if code is Code.OK and query.points == MAX_POINTS:
            why = f"{TOO_SLOW} {SLICE_NS / 1e6:g} ms; its last run took {cost_ns / 1e6:.1f} ms"
            code, result = Code.INVALID, why.encode()
        if code is Code.OK:
            return []
        query.ran_at = -1
        return self._reply([*query.watchers], code, result)

    def _measure(self, request: bytes, clock_ns: Callable[[], int]) -> tuple[Code, bytes, int]:
        """Run a query, and return its outcome and cost.

        The cost is processor time, because a node that was descheduled is not the query's fault.
        But a query that blocks, in a sleep or on a file, holds up the node for all its duration.
        """
        usage = self._usage or (lambda: (clock_ns(), 0))
        began_ns, (cpu_before_ns, blocks_before) = clock_ns(), usage()
        code, result = self._replica.query(request)
        cpu_ns, blocks = usage()
        has_blocked = blocks > blocks_before
        return code, result, clock_ns() - began_ns if has_blocked else cpu_ns - cpu_before_ns

    def _reply(self, tickets: list[Ticket], code: Code, body: bytes) -> list[WatchReply]:
        """Move watchers from their queries to the outbox."""
        replies = [WatchReply(ticket, code, body) for ticket in tickets]
        for reply in replies:
            self._outbox[reply.ticket] = reply
            self._detach(self.pending[reply.ticket], reply.ticket)
        return replies

    def _detach(self, query: _Query, ticket: Ticket) -> None:
        del query.watchers[ticket]
        if not query.watchers:
            query.watchers = {}  # an emptied dict keeps its size
            self._current[query.subject].pop(query, None)
            self._idle[query.key] = self._watched.pop(query.key)
            if len(self._idle) > MAX_IDLE:
                self._idle.popitem(last=False)


def _fingerprint(data: bytes) -> bytes:
    return blake2b(data, digest_size=FINGERPRINT_BYTES).digest()
