"""Questions that wait for a change: how clients watch the store (docs/adr/0013, 0015).

A client asks what changed in a range of keys after a revision. Any node answers that from what it
has applied, at once or as soon as something changes. The answer says where the next question goes
on, here or at another node. So a node keeps no events for anybody, and a slow client delays nobody.

A subscription is a question that stays after its answer, and moves on by itself. It ends after a
few answers, so that they cannot pile up for a client that does not read.

No answer has to mean that nothing happened. So while questions wait, the node has an index
confirmed several times in each election timeout. If nobody confirms one for two of them, this node
may be cut off: it hands the questions back, and their clients ask elsewhere. At its deadline a
question is answered with "nothing until now", provided that an index was confirmed since it came.

To find who waits for a key, the questions are filed under a text with which all keys of their range
begin. Those texts have few different lengths, and each costs one lookup per change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from zraft.core.state import FAR_MS
from zraft.machine.base import CommandError, StateMachine
from zraft.machine.kv.commands import Watch, in_range, prefix_end
from zraft.machine.kv.watch import NoHistory, Watched, following
from zraft.node.server.tickets import Ticket
from zraft.protocol.client import Code, Flag, Part
from zraft.protocol.wire import encode_part

SLICE_NS = 2_000_000  # how long a turn looks for answers; the others follow in the next turns
MAX_ANSWERS = 250  # of a turn
MAX_BYTES = 1 << 20  # of the answers of a turn, plus one
MAX_PARTS = 16  # of a subscription
MAX_PARTS_BYTES = 1 << 20  # of them all, plus one
CONFIRMATIONS = 4  # in two election timeouts
MAX_REVISIONS = 10_000  # since the last look; beyond, look at all questions instead

_SUBSCRIBE = int(Flag.SUBSCRIBE)  # every operation on a flag creates an object


class Found(NamedTuple):
    """How a question is answered."""

    ticket: Ticket
    code: Code
    body: bytes
    is_last: bool = True


@dataclass(slots=True)
class _Sent:
    """What a subscription was sent so far."""

    parts: int = 0
    size_bytes: int = 0


class Watching:
    """See the module. The routing manages the tickets; this object knows what they wait for."""

    def __init__(self, machine: StateMachine, patience_ms: int) -> None:
        """`patience_ms`: two election timeouts."""
        self._machine = machine if isinstance(machine, Watched) else None
        self._patience_ms = patience_ms
        self._watches: dict[Ticket, Watch] = {}  # all of them, in the order in which they came
        self._due: dict[Ticket, None] = {}  # to look at
        self._filed: dict[int | None, dict[bytes, dict[Ticket, None]]] = {}  # the others
        self._seen = 0  # the revision up to which nothing has changed for those
        self._late: dict[Ticket, None] = {}  # past their deadline
        self._subscriptions: dict[Ticket, _Sent] = {}
        self._asked_ms = -patience_ms
        self.has_more = False
        """Whether `answers` has more to do at once."""

    def __len__(self) -> int:
        return len(self._watches)

    def waiting(self) -> list[Ticket]:
        """Return every question that waits here."""
        return list(self._watches)

    def next_deadline_ms(self) -> int:
        """Return when to ask for an index."""
        return self._asked_ms + self._patience_ms // CONFIRMATIONS if self._watches else FAR_MS

    def asks(self, now_ms: int) -> bool:
        """Return whether it is time to have an index confirmed; then that is taken as done."""
        if now_ms < self.next_deadline_ms():
            return False
        self._asked_ms = now_ms
        return True

    # The questions

    def add(self, ticket: Ticket) -> None:
        """Take a question; CommandError if it cannot wait."""
        if self._machine is None:
            raise CommandError("this state machine has no changes to wait for")
        self._watches[ticket] = self._machine.watch(ticket.request.body)
        self._due[ticket] = None
        if ticket.request.flags & _SUBSCRIBE:
            self._subscriptions[ticket] = _Sent()

    def remove(self, ticket: Ticket) -> None:
        """Forget a question."""
        watch = self._watches.pop(ticket)
        self._late.pop(ticket, None)
        self._subscriptions.pop(ticket, None)
        if ticket in self._due:
            del self._due[ticket]
        else:
            self._take_out(ticket, watch)

    def expire(self, ticket: Ticket) -> None:
        """Answer a question soon, also if nothing has changed."""
        self._late[ticket] = None
        if ticket.taken_ms > self._asked_ms:  # a short wait: its client has little time left
            self._asked_ms = ticket.taken_ms - self._patience_ms

    def _file(self, ticket: Ticket, watch: Watch) -> None:
        length, text = _common_text(watch)
        self._filed.setdefault(length, {}).setdefault(text, {})[ticket] = None

    def _take_out(self, ticket: Ticket, watch: Watch) -> None:
        length, text = _common_text(watch)
        tickets = self._filed[length][text]
        del tickets[ticket]
        if not tickets:
            del self._filed[length][text]
            if not self._filed[length]:
                del self._filed[length]

    # The answers

    def answers(self, now_ms: int, proven_ms: int, clock_ns: Callable[[], int]) -> list[Found]:
        """Return what can be said now. The caller removes each question with its last answer.

        Args:
            now_ms: the time of this turn.
            proven_ms: when this node last asked for an index that was confirmed and is applied.
            clock_ns: measures how long this takes.
        """
        machine = self._machine
        assert machine is not None, "nothing waits"
        self._notice_changes(machine)
        found = self._answer_due(machine, clock_ns) if self._due else []
        is_left = len(self._due) > sum(one.is_last for one in found)
        found += islice(self._silent(machine, now_ms, proven_ms), MAX_ANSWERS - len(found))
        self.has_more = is_left or len(found) >= MAX_ANSWERS
        return found

    def _silent(self, machine: Watched, now_ms: int, proven_ms: int) -> Iterator[Found]:
        """Yield the questions that end although nothing has changed."""
        if now_ms < proven_ms + self._patience_ms:
            for ticket in self._late:
                if ticket.taken_ms <= proven_ms and ticket not in self._due:
                    yield self._answer(ticket, machine.no_news())
            return
        for ticket in self._watches:
            if now_ms < ticket.taken_ms + self._patience_ms:
                break
            if ticket not in self._due:
                yield Found(ticket, Code.UNAVAILABLE, b"this node reached no leader")

    def _notice_changes(self, machine: Watched) -> None:
        """Find the questions whose keys have changed."""
        seen, self._seen = self._seen, machine.revision
        if seen == self._seen or not self._filed:
            return
        keys = machine.changed_keys(seen) if self._seen - seen <= MAX_REVISIONS else None
        if keys is None:
            for ticket in self._watches:
                if ticket not in self._due:
                    self._take_down(ticket, seen)
            return
        for key in keys:
            for length in list(self._filed):
                for ticket in list(self._filed[length].get(key[:length], ())):
                    watch = self._watches[ticket]
                    if in_range(key, watch.start, watch.end):
                        self._take_down(ticket, seen)

    def _take_down(self, ticket: Ticket, seen: int) -> None:
        """Look at a question again: nothing had changed for it up to `seen`."""
        watch = self._watches[ticket]
        self._take_out(ticket, watch)
        if watch.after < seen:
            self._watches[ticket] = watch._replace(after=seen)
        self._due[ticket] = None

    def _answer_due(self, machine: Watched, clock_ns: Callable[[], int]) -> list[Found]:
        """Answer questions for a while. Equal ones share their answer."""
        found: list[Found] = []
        known: dict[Watch, tuple[Code, bytes | None, Watch]] = {}
        ends_ns, used_bytes = clock_ns() + SLICE_NS, 0
        for ticket in list(self._due):
            watch = self._watches[ticket]
            if watch not in known:
                if known and clock_ns() >= ends_ns:
                    break
                known[watch] = _ask(machine, watch)
            code, body, rest = known[watch]
            if body is None:
                del self._due[ticket]
                self._file(ticket, watch)
                continue
            answer = self._answer(ticket, body) if code is Code.OK else Found(ticket, code, body)
            found.append(answer)
            if not answer.is_last:
                self._move_on(ticket, rest)
            used_bytes += len(body)
            if len(found) >= MAX_ANSWERS or used_bytes >= MAX_BYTES:
                break
        return found

    def _answer(self, ticket: Ticket, body: bytes) -> Found:
        """Return the only answer to a question, or the next one to a subscription."""
        sent = self._subscriptions.get(ticket)
        if sent is None:
            return Found(ticket, Code.OK, body)
        sent.parts += 1
        sent.size_bytes += len(body)
        is_spent = sent.parts >= MAX_PARTS or sent.size_bytes >= MAX_PARTS_BYTES
        is_last = is_spent or ticket in self._late
        return Found(ticket, Code.PART, encode_part(Part(sent.parts, is_last, body)), is_last)

    def _move_on(self, ticket: Ticket, rest: Watch) -> None:
        """Let a subscription wait for what comes after its answer."""
        self._watches[ticket] = rest
        del self._due[ticket]
        if rest.after < self._seen:
            self._due[ticket] = None  # behind the others
        else:
            self._file(ticket, rest)


def _ask(machine: Watched, watch: Watch) -> tuple[Code, bytes | None, Watch]:
    """Return the answer to a question if there is one, and the question that follows it."""
    try:
        body = machine.news(watch)
    except NoHistory as error:  # perhaps only because this node lags: let the client ask another
        return Code.UNAVAILABLE, str(error).encode(), watch
    except CommandError as error:
        return Code.INVALID, str(error).encode(), watch
    return Code.OK, body, watch if body is None else following(watch, body)


def _common_text(watch: Watch) -> tuple[int | None, bytes]:
    """Return a text that begins all keys of a range, and its length; None: it is the only key."""
    start, end = watch.start, watch.end
    if end is None:
        return None, start
    length = len(start)
    if end != prefix_end(start):
        pairs = zip(start, end, strict=False)
        length = next(
            (place for place, (a, b) in enumerate(pairs) if a != b), min(length, len(end))
        )
    return length, start[:length]
