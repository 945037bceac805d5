"""The records of a client's pending requests, and of the nodes that they were sent to."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

import msgspec

from zraft.client.engine.sessions import ClientSession
from zraft.errors import Busy, Unavailable, ZraftError
from zraft.protocol.client import Reply, Request
from zraft.protocol.request_ids import NO_WRITE_ID, WriteId, display_id
from zraft.protocol.voters import Voters
from zraft.transport.traffic import Traffic


class Inbox[Item](list[Item]):
    """What a blocking call waits for. After adding to it, call `wake` if that is set."""

    wake: Callable[[], object] | None = None


class State(Enum):
    """The state of the connection to a node."""

    IDLE = "not tried"
    CONNECTING = "does not answer"
    UP = "connected"
    DOWN = "refused the connection"


@dataclass(slots=True, eq=False)
class Node:
    """One node, and the attempts that it has not answered yet, by wire id.

    `in_flight` holds the current attempts of requests, and `earlier` those that were overdue.
    """

    key: int
    name: str
    state: State = State.IDLE
    since_ms: int = 0  # of the state
    retry_ms: int = 0  # when DOWN: not before this
    full_until_ms: int = 0  # it had too many clients: others are asked first until then
    lossy_until_ms: int = 0  # the same: it fell silent on large requests, and has not replied since
    failures: int = 0  # in a row
    hang_ups: int = 0  # handshakes in a row that it ended at once, as if it had another key
    slow: bool = False  # CONNECTING for longer than `SLOW_CONNECT_MS`
    silent: bool = False
    problem: str = ""  # when DOWN: why, if it did not simply refuse the connection
    waiting_since_ms: int = 0  # no answer since this, while something is in flight
    in_flight: dict[int, Pending] = field(default_factory=dict)
    watches: int = 0  # how many of those in flight are watch requests
    traffic: Traffic | None = None  # of its connection at the last look
    has_replied: bool = False  # since that look
    progress_ms: int = 0  # when a large transfer last advanced
    earlier: dict[int, Pending] = field(default_factory=dict)
    suspected_ms: int = 0  # when it fell silent, or a second connection was last asked for
    replacements: int = 0  # how many were asked for, with less than a minute between them
    left_behind: set[int] = field(default_factory=set)  # the wire ids on replaced connections
    follow_ups: list[int] = field(default_factory=list)  # the ids of those without an answer
    followed_up_ms: int = 0  # when the last one left
    listed_below: int = 0  # of the wire ids below this one, it holds only those in `held`
    held: set[int] = field(default_factory=set)

    @property
    def is_awaited(self) -> bool:
        """Whether a reply from it could still end a request."""
        return bool(self.in_flight or self.earlier)

    @property
    def condition(self) -> str:
        """The state, worded for error messages."""
        return (self.state is State.DOWN and self.problem) or self.state.value

    @property
    def avoided_until_ms(self) -> int:
        """Until when others are asked first."""
        return max(self.full_until_ms, self.lossy_until_ms)

    @property
    def urgent(self) -> int:
        """How many of the requests in flight are not watch requests."""
        return len(self.in_flight) - self.watches

    def holds(self, pending: Pending) -> bool:
        """Return whether an attempt of a request may still wait here; see `follow_ups`."""
        if pending.wait_ms:
            return False
        wire_ids = [wire_id for node, wire_id in pending.earlier if node is self]
        if pending.node is self:
            wire_ids.append(pending.wire_id)
        return any(
            wire_id not in self.left_behind
            and (wire_id > self.listed_below or wire_id in self.held)
            for wire_id in wire_ids
        )

    def give(self, pending: Pending, now_ms: int) -> None:
        """Note that a request is in flight here."""
        in_flight = self.in_flight
        if pending.wait_ms:
            self.watches += 1
            if not in_flight:
                self.waiting_since_ms = now_ms
        elif len(in_flight) == self.watches:
            self.waiting_since_ms = now_ms
        in_flight[pending.wire_id] = pending
        pending.node = self

    def take(self, wire_id: int) -> Pending | None:
        """Remove and return a request in flight; None if there is none with this id."""
        pending = self.in_flight.pop(wire_id, None)
        if pending is not None:
            pending.node = None
            if pending.wait_ms:
                self.watches -= 1
        return pending

    def set_aside(self, pending: Pending) -> None:
        """Make a request's current attempt an earlier one, whose result still counts."""
        self.take(pending.wire_id)
        self.earlier[pending.wire_id] = pending
        pending.earlier += ((self, pending.wire_id),)

    def take_earlier(self, wire_id: int) -> Pending:
        """Remove an earlier attempt, and return its request."""
        pending = self.earlier.pop(wire_id)
        pending.earlier = tuple(one for one in pending.earlier if one[1] != wire_id)
        return pending

    def take_all(self) -> list[Pending]:
        """Remove and return all requests in flight."""
        lost, self.in_flight, self.watches = list(self.in_flight.values()), {}, 0
        return lost


class Pending(msgspec.Struct, eq=False):
    """A pending request. `wire_id` identifies its current attempt, in flight at `node`."""

    request_id: int
    body: bytes
    consistency: int
    flags: int
    submitted_ms: int
    deadline_ms: int
    wire_id: int
    is_write: bool = False  # a command or a barrier, and not a session operation
    target: Node | None = None  # the only node to ask
    max_staleness_ms: int = 0
    idempotent: bool = False  # a write that may be applied twice
    session: ClientSession | None = None  # assigns the request id, and records the outcome
    name: WriteId = NO_WRITE_ID
    inbox: Inbox[FinishedRequest] | None = None
    has_default_timeout: bool = False
    wait_ms: int = 0  # of a watch request: how long a healthy node may take to reply
    wait_ends_ms: int = 0  # a later attempt waits only for the rest
    idle_ms: int = 0  # a default timeout, which restarts while a transfer makes progress
    stalls: int = 0  # how often a pause of this process postponed the deadline
    opens: ClientSession | None = None
    repeats_in: ClientSession | None = None  # of this client, if `name` is an id of that session
    subscription: Subscription | None = None
    inquiry: Inquiry | None = None  # of a linearizable read, during its first attempt
    node: Node | None = None
    sent_ms: int = 0
    attempts: int = 0
    hints: int = 0  # followed in a row
    refusals: int = 0
    refusal: tuple[str, Reply] | None = None  # the last one, and the node that sent it
    unsure: bool = False  # an attempt of this write has ended, but may have been applied
    done: bool = False
    earlier: tuple[tuple[Node, int], ...] = ()  # its other live attempts: node and wire id
    timed_from_ms: int = 0  # when its timer last started again, without a new attempt
    overdue: int = 0  # how many attempts were
    overdue_ms: int = 0  # when the last of them was
    overdue_at: tuple[Node, ...] = ()  # their nodes, each once, the latest last

    @property
    def repeatable(self) -> bool:
        """Whether it may be sent again although it may have been applied."""
        return self.idempotent or self.name != NO_WRITE_ID or not self.is_write

    @property
    def maybe_applied(self) -> bool:
        """Whether an attempt other than the current one has been applied, or may yet be."""
        return self.unsure or (self.is_write and bool(self.earlier))

    @property
    def shown_id(self) -> str:
        """The request id as it is printed."""
        return display_id(self.name, self.wire_id)

    def note_overdue(self, node: Node, now_ms: int) -> None:
        """Let the next attempt wait longer, and prefer other nodes."""
        self.overdue += 1
        self.avoid(node, now_ms)

    def avoid(self, node: Node, now_ms: int) -> None:
        """Prefer other nodes for the next attempts."""
        self.overdue_ms = now_ms
        self.overdue_at = (*(one for one in self.overdue_at if one is not node), node)

    def note_reply(self, node: Node) -> None:
        """Stop avoiding a node, which has answered an attempt after all."""
        self.overdue_at = tuple(one for one in self.overdue_at if one is not node)


class Inquiry:
    """One question to voters, and the reads that left with it; see `read_confirmation`."""

    flags = 0  # of the reads; 0 if they use ReadIndex
    sequence = 0  # of the reads
    confirmers: Sequence[Node] = ()
    frames: Sequence[tuple[int, list[Request]]] = ()  # the question, for each node that is asked
    is_survey = False
    proven: tuple[int, int] | None = None  # the leader and term that a majority follows

    def __init__(self, voters: Voters, asked_ms: int) -> None:
        self.voters = voters
        self.asked_ms = asked_ms
        self.awaited: set[Node] = set()
        self.followers: dict[tuple[int, int], set[int]] = {}  # member ids, by leader and term
        self.held: list[tuple[Pending, Reply, str]] = []  # unconfirmed answers, and their node

    def count(self, answer: Reply) -> None:
        """Count an answer to the question. A leader vouches for itself when it answers a read."""
        follows, voters = (answer.leader, answer.term), self.voters.ids
        followers = self.followers.setdefault(follows, {answer.leader})
        followers.add(answer.member_id)
        if 2 * len(followers & voters) > len(voters):
            self.proven = follows


class FinishedRequest(NamedTuple):
    """The outcome of a request. `via` is the node that it was sent to, "" if it was never sent."""

    request_id: int
    outcome: Reply | ZraftError
    via: str
    name: WriteId = NO_WRITE_ID


@dataclass(slots=True, eq=False)
class Subscription:
    """A request with many replies. `on_news` is called when `news` grows, and when it has ended.

    `news` holds the replies that the shell has not taken yet, in order and without a gap, and
    perhaps an error after them. The node limits how many there can be.
    """

    request_id: int
    on_news: Callable[[], object]
    news: deque[FinishedRequest] = field(default_factory=deque)
    received: int = 0  # parts of the current attempt
    has_ended: bool = False
    is_awaited: bool = True  # False while the program is busy with a reply
    ends_ms: int = 0  # keep-alives prolong it until about then
    timeout_ms: int = 0
    wants_progress: bool = True
    progress: FinishedRequest | None = None  # of the latest keep-alive, unless a part followed
    through: int = 0  # the revision that `progress` reaches

    def note_progress(self, progress: FinishedRequest, through: int, *, report: bool) -> None:
        """Record that nothing has changed up to a revision; with `report`, the caller may hear."""
        if report and self.wants_progress:
            if self.news and self.news[-1].request_id != self.request_id:
                self.news.pop()  # older progress, which a slow program has not taken
            self.news.append(progress)
            self.on_news()
        self.progress, self.through = progress, through

    def fail(self, error: FinishedRequest) -> None:
        """Report the last outcome, after the progress from which the caller would resume.

        An outage is not reported to a program that was not waiting: it may be over by the time that
        the program subscribes again.
        """
        if self.progress is not None and not self.wants_progress:
            self.news.append(self.progress)
        if self.is_awaited or not isinstance(error.outcome, Unavailable | Busy):
            self.news.append(error)
