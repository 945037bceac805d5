"""Watches: requests that wait for a change in the store (ADR 13).

A client asks for the changes to a key range after a revision. Any node replies from
its applied state, immediately or as soon as something changes. The reply carries the revision from
which to resume, on this node or another. So a node buffers no events for clients, and a slow client
delays no other.

A subscription is a watch that stays registered after a reply and resumes automatically
(`zraft.node.server.reads.subscriptions`). A keep-alive waits here like a watch of nothing, and its
reply reports the progress of all subscriptions of its connection.

A client must be able to take silence to mean that nothing changed. So while watches are pending,
the node confirms a read index several times per election timeout. After two election timeouts
without a confirmation the node may be partitioned: it fails its watches, and their clients try
another node. At its deadline a watch gets an empty reply, provided that a read index was confirmed
after it arrived.

Watches are indexed by the common prefix of their key range. There are few distinct prefix lengths,
and each costs one lookup per changed key.
"""

from collections.abc import Callable, Iterator
from itertools import islice, takewhile
from typing import NamedTuple

from zraft.core.state import FAR_MS
from zraft.errors import DecodeError
from zraft.machine.apply import NO_CHANGES
from zraft.machine.base import CommandError, StateMachine
from zraft.machine.kv.commands import Watch, in_range
from zraft.machine.kv.watch import NoHistory, Watchable, common_prefix, following
from zraft.node.server.reads.subscriptions import Subscriptions
from zraft.node.server.requests.tickets import Ticket
from zraft.protocol.client import Code, Flag, KeptAlive
from zraft.protocol.entries import pack
from zraft.protocol.wire import decode_keep_alive, encode_part

SLICE_NS = 2_000_000  # per iteration, for evaluating watches; the rest waits for the next one
MAX_ANSWERS = 250  # per iteration
MAX_BYTES = 1 << 20  # of replies per iteration; the last reply may exceed it
CONFIRMATIONS = 4  # read index requests per two election timeouts
MAX_REVISIONS = 10_000  # since the last check; beyond this, evaluate every watch instead

_SUBSCRIBE = int(Flag.SUBSCRIBE)  # every operation on a flag creates an object
_KEEP_ALIVE = int(Flag.KEEP_ALIVE)


class WatchReply(NamedTuple):
    """A reply to a watch."""

    ticket: Ticket
    code: Code
    body: bytes
    is_last: bool = True


class WatchRegistry:
    """Pending watches, indexed by key prefix. `RequestRouter` owns their tickets."""

    def __init__(self, machine: StateMachine, timeout_ms: int) -> None:
        """`timeout_ms`: how long watches survive without a confirmation; two election timeouts."""
        self._machine = machine if isinstance(machine, Watchable) else None
        self._timeout_ms = timeout_ms
        self._watches: dict[Ticket, Watch] = {}  # all watches, in order of arrival
        self._due: dict[Ticket, None] = {}  # to be evaluated
        self._by_prefix: dict[int | None, dict[bytes, dict[Ticket, None]]] = {}  # the others
        self._seen = 0  # the indexed watches are current up to this revision
        self._expired: dict[Ticket, None] = {}  # past their deadline
        self._subscriptions = Subscriptions()
        self._keep_alives: dict[Ticket, None] = {}  # in order of arrival
        self._asked_ms = -timeout_ms
        self._timer_ms = 0  # of the last full iteration: only those end watches by the clock
        self.has_more = False
        """Whether `answers` has work left for the next iteration."""

    def __len__(self) -> int:
        return len(self._watches) + len(self._keep_alives)

    def has_room(self, ticket: Ticket, limit: int) -> bool:
        """Return whether a request fits. Keep-alives count apart: a full node needs them most."""
        is_keep_alive = ticket.request.flags & _KEEP_ALIVE
        return len(self._keep_alives if is_keep_alive else self._watches) < limit

    def waiting(self) -> list[Ticket]:
        """Return the tickets of all pending watches and keep-alives."""
        return [*self._watches, *self._keep_alives]

    def next_deadline_ms(self) -> int:
        """Return when the next read index request is due."""
        if self._watches or self._keep_alives:
            return self._asked_ms + self._timeout_ms // CONFIRMATIONS
        return FAR_MS

    def take_confirmation(self, now_ms: int) -> bool:
        """Return whether a read index request is due. If so, the caller must make it."""
        self._timer_ms = now_ms
        if now_ms < self.next_deadline_ms():
            return False
        self._asked_ms = now_ms
        return True

    def note_rights(self, digest: int) -> None:
        """Tell subscriptions from now on of these users and access keys; see `Part`."""
        self._subscriptions.rights_digest = digest

    # Registration

    def add(self, ticket: Ticket) -> None:
        """Register a watch; CommandError if it is invalid or the machine has no watches."""
        if self._machine is None:
            raise CommandError(NO_CHANGES)
        if ticket.request.flags & _KEEP_ALIVE:
            self._add_keep_alive(ticket)
            return
        self._watches[ticket] = self._machine.watch(ticket.request.body)
        self._due[ticket] = None
        if ticket.request.flags & _SUBSCRIBE:
            self._subscriptions.add(ticket)

    def _add_keep_alive(self, ticket: Ticket) -> None:
        try:
            named = frozenset(decode_keep_alive(ticket.request.body).subscriptions)
        except DecodeError as error:
            raise CommandError(error.what) from None
        self._keep_alives[ticket] = None
        for dropped in self._subscriptions.keep(ticket.client, named, ticket.taken_ms):
            self._expired[dropped] = None

    def remove(self, ticket: Ticket) -> None:
        """Unregister a watch or a keep-alive."""
        self._expired.pop(ticket, None)
        if ticket in self._keep_alives:
            del self._keep_alives[ticket]
            return
        watch = self._watches.pop(ticket)
        self._subscriptions.remove(ticket)
        if ticket in self._due:
            del self._due[ticket]
        else:
            self._unindex(ticket, watch)

    def expire(self, ticket: Ticket) -> None:
        """Mark a watch as past its deadline: it gets a reply soon, even an empty one."""
        if self._subscriptions.prolong(ticket):
            return
        self._expired[ticket] = None
        if ticket.taken_ms > self._asked_ms:  # a short watch: confirm now, the client will time out
            self._asked_ms = ticket.taken_ms - self._timeout_ms

    def _index(self, ticket: Ticket, watch: Watch) -> None:
        length, prefix = common_prefix(watch)
        self._by_prefix.setdefault(length, {}).setdefault(prefix, {})[ticket] = None

    def _unindex(self, ticket: Ticket, watch: Watch) -> None:
        length, prefix = common_prefix(watch)
        tickets = self._by_prefix[length][prefix]
        del tickets[ticket]
        if not tickets:
            del self._by_prefix[length][prefix]
            if not self._by_prefix[length]:
                del self._by_prefix[length]

    # Replies

    def answers(self, now_ms: int, proven_ms: int, clock_ns: Callable[[], int]) -> list[WatchReply]:
        """Return the replies that are ready. The caller removes a watch with its last reply.

        Args:
            now_ms: the time of this iteration.
            proven_ms: when this node requested the newest read index that it has applied.
            clock_ns: measures how long this takes.
        """
        machine = self._machine
        assert machine is not None, "only a machine with watches has pending ones"
        self._mark_changed(machine)
        for ticket in self._subscriptions.lapsed(self._timer_ms):
            self._expired[ticket] = None
        replies = self._answer_due(machine, clock_ns) if self._due else []
        is_left = len(self._due) > sum(one.is_last for one in replies)
        replies += islice(
            self._without_events(machine, now_ms, proven_ms), MAX_ANSWERS - len(replies)
        )
        self.has_more = is_left or len(replies) >= MAX_ANSWERS
        return replies

    def _without_events(
        self, machine: Watchable, now_ms: int, proven_ms: int
    ) -> Iterator[WatchReply]:
        """Yield the replies that end watches without events: at the deadline, or when cut off."""
        if now_ms < proven_ms + self._timeout_ms:
            for ticket in self._expired:
                if ticket.taken_ms > proven_ms or ticket in self._due:
                    continue
                if ticket in self._keep_alives:
                    yield self._answer_keep_alive(ticket, machine.no_changes())
                else:
                    yield self._answer(ticket, machine.no_changes())
            return
        cut_off_ms = self._timer_ms - self._timeout_ms
        if cut_off_ms < proven_ms:
            return
        for tickets in (self._watches, self._keep_alives):
            for ticket in takewhile(lambda one: one.taken_ms <= cut_off_ms, tickets):
                if ticket not in self._due:
                    yield WatchReply(ticket, Code.UNAVAILABLE, b"this node reached no leader")

    def _answer_keep_alive(self, ticket: Ticket, progress: bytes) -> WatchReply:
        """Return the reply that says for which of a connection's subscriptions `progress` holds."""
        kept = KeptAlive(progress, {}, [])
        for request_id, one in self._subscriptions.of_client(ticket.client).items():
            if one in self._due:
                kept.behind.append(request_id)
            else:
                kept.current[request_id] = self._subscriptions.parts_sent(one)
        return WatchReply(ticket, Code.OK, pack(kept))

    def _mark_changed(self, machine: Watchable) -> None:
        """Mark the watches whose keys have changed as due."""
        seen, self._seen = self._seen, machine.revision
        if seen == self._seen or not self._by_prefix:
            return
        keys = machine.changed_keys(seen) if self._seen - seen <= MAX_REVISIONS else None
        if keys is None:
            for ticket in self._watches:
                if ticket not in self._due:
                    self._mark_due(ticket, seen)
            return
        for key in keys:
            for length in list(self._by_prefix):
                for ticket in list(self._by_prefix[length].get(key[:length], ())):
                    watch = self._watches[ticket]
                    if in_range(key, watch.start, watch.end):
                        self._mark_due(ticket, seen)

    def _mark_due(self, ticket: Ticket, seen: int) -> None:
        """Queue a watch for evaluation. It is current up to revision `seen`."""
        watch = self._watches[ticket]
        self._unindex(ticket, watch)
        if watch.after < seen:
            self._watches[ticket] = watch._replace(after=seen)
        self._due[ticket] = None

    def _answer_due(self, machine: Watchable, clock_ns: Callable[[], int]) -> list[WatchReply]:
        """Evaluate due watches for one time slice. Identical watches share one evaluation."""
        replies: list[WatchReply] = []
        known: dict[Watch, tuple[Code, bytes | None, Watch]] = {}
        ends_ns, used_bytes = clock_ns() + SLICE_NS, 0
        for ticket in list(self._due):
            watch = self._watches[ticket]
            if watch not in known:
                if known and clock_ns() >= ends_ns:
                    break
                known[watch] = _evaluate(machine, watch)
            code, body, rest = known[watch]
            if body is None:
                del self._due[ticket]
                self._index(ticket, watch)
                continue
            answer = (
                self._answer(ticket, body) if code is Code.OK else WatchReply(ticket, code, body)
            )
            replies.append(answer)
            if not answer.is_last:
                self._resume(ticket, rest)
            used_bytes += len(body)
            if len(replies) >= MAX_ANSWERS or used_bytes >= MAX_BYTES:
                break
        return replies

    def _answer(self, ticket: Ticket, body: bytes) -> WatchReply:
        """Return the only reply to a watch, or the next reply to a subscription."""
        part = self._subscriptions.next_part(ticket, body, is_expired=ticket in self._expired)
        if part is None:
            return WatchReply(ticket, Code.OK, body)
        return WatchReply(ticket, Code.PART, encode_part(part), part.is_last)

    def _resume(self, ticket: Ticket, rest: Watch) -> None:
        """Resume a subscription after the reply that it was just sent."""
        self._watches[ticket] = rest
        del self._due[ticket]
        if rest.after < self._seen:
            self._due[ticket] = None  # behind the others
        else:
            self._index(ticket, rest)


def _evaluate(machine: Watchable, watch: Watch) -> tuple[Code, bytes | None, Watch]:
    """Return a watch's reply, if there is one, and the watch that resumes after it."""
    try:
        body = machine.changes(watch)
    except NoHistory as error:  # perhaps only because this node lags: let the client ask another
        return Code.UNAVAILABLE, str(error).encode(), watch
    except CommandError as error:
        return Code.INVALID, str(error).encode(), watch
    return Code.OK, body, watch if body is None else following(watch, body)
