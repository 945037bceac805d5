"""Requests and replies of a node's client socket.

They are positional tuples, which `zraft.protocol.wire` encodes as MessagePack. The functions beside
them create those of a whole batch by position, so a new field has to be added there too.
"""

from collections.abc import Iterable
from enum import IntEnum, IntFlag
from itertools import repeat
from operator import add, itemgetter
from typing import Annotated, NamedTuple

import msgspec

from zraft.core.records import new_record

PROTOCOL_VERSION = 1

Natural = Annotated[int, msgspec.Meta(ge=0)]
"""An unsigned integer on the wire. MessagePack limits it to 64 bits."""

STALENESS_UNKNOWN_MS = 1 << 40
"""The staleness reported by a node that has never had contact with a leader."""

KEPT_MS = 2500
"""How long a node keeps the subscriptions that a keep-alive names, unless another one follows."""

EXEMPT = b"exempt:"
"""Begins the routing id of a connection whose requests no fault of calls touches at the node."""


class Consistency(IntEnum):
    """The consistency level of a request. `WRITE` marks a command, which goes through the log."""

    WRITE = 0
    LINEARIZABLE = 1  # ReadIndex (thesis §6.4)
    LEASE = 2  # answered only by the leader, if allowed; relies on clocks (thesis §6.4.1)
    STALE = 3  # any node, as of its applied index
    QUESTION = 4  # no query: "whom do you follow?", alone in its frame (ADR 18)


class Flag(IntFlag):
    """The low bits of a request's `flags`. The others name its user: see `as_user`."""

    NONE = 0
    FORWARDED = 1  # a node forwarded it; it is forwarded only once
    BARRIER = 2  # a write that changes nothing; answered once it is applied
    SESSION = 4  # a session operation, described by the body (zraft.machine.session_ops)
    FORBIDDEN = 8  # set by the receiving node: the sender's key is not authorized for this
    WAIT = 16  # a watch: answered when something changes, or at the deadline
    SUBSCRIBE = 32  # with WAIT: answered by a stream of `Part`s
    CLIENT_CONFIRMED = 64  # of a read; its `sequence` is the `index` of the client's `Voters`
    KEEP_ALIVE = 128  # with WAIT: the body is a `KeepAlive`, and that of the reply a `KeptAlive`
    QUERY = 256  # with WAIT: the body is a `WatchedQuery`, and that of the reply a `QueryNews`
    USERS = 512  # a change or query of the table of users (zraft.machine.rights.messages)
    TURN = 1024  # of a linearizable read: the body is a request of `zraft.protocol.turns`


QUERIES_WAIT = b"too many queries wait"
LONG_QUERIES_WAIT = b"too many long queries wait"
QUERY_GAVE_WAY = b"this long query had to give way to many writes, or to a copy of the tables"
OVERTAKEN = b"a later write of this session has overtaken it"  # replicated
POSTPONEMENTS = frozenset({QUERIES_WAIT, LONG_QUERIES_WAIT, QUERY_GAVE_WAY, OVERTAKEN})
"""The refusals that only put a request off. A client repeats those even with `at=`."""

USER_SHIFT = 16
FLAG_BITS = (1 << USER_SHIFT) - 1
"""Masks the user out of `flags`."""

ANONYMOUS = 1
"""The user of a gateway's calls without credentials: an admin until authentication is enabled."""


def as_user(user: int) -> Flag:
    """Return the flags that name a request's user. A node believes them only from a host.

    Unlike a field, they add no byte to other requests, and they already divide and follow batches.
    """
    return Flag(user << USER_SHIFT)


class Code(IntEnum):
    """The outcome of a request. Only `UNKNOWN` leaves open whether it was applied."""

    OK = 0
    UNAVAILABLE = 1  # not applied: no leader in time, or the entry was replaced by another
    NOT_LEADER = 2  # not applied: ask the leader named in the reply
    BUSY = 3  # not applied: too many requests are pending
    UNKNOWN = 4  # may be applied
    INVALID = 5  # the state machine refused it; that refusal is replicated
    TOO_LARGE = 6  # not applied
    UNSUPPORTED = 7  # not applied: this node does not support it
    SESSION_EXPIRED = 8  # not applied now; an earlier attempt may have been
    WITHDRAWN = 9  # not applied, and never will be: a query for its outcome withdrew it
    PART = 10  # one of the replies to a subscription: its body is a `Part`
    UNCONFIRMED = 11  # the result of a CLIENT_CONFIRMED read; valid only if a majority agrees


class Request(NamedTuple):
    """One client request. `deadline_ms` is the client's remaining timeout.

    With a `session`, a write is applied once however often it arrives (thesis §6.3). It is
    identified by (session, sequence); the client no longer needs results of sequences below
    `ack_below`, which is 0 if another client repeats the write. `max_staleness_ms` limits a stale
    read; 0: no limit. In a write, that field is `given_up`.
    """

    request_id: Natural
    session: Natural
    sequence: Natural
    ack_below: Natural
    deadline_ms: Natural
    consistency: Natural
    flags: Natural
    body: bytes
    max_staleness_ms: Natural = 0

    @property
    def user(self) -> int:
        """The id of the user whose rights limit the request; 0: it is not checked."""
        return self.flags >> USER_SHIFT

    @property
    def given_up(self) -> int:
        """Of a write in a session: how many writes its client has given up so far."""
        return self.max_staleness_ms


_FORWARDED = int(Flag.FORWARDED)  # a plain number: every operation on a flag creates an object


def forwarded_requests(batch: list[Request], first_id: int, deadline_ms: int) -> list[Request]:
    """Return a batch of requests as a node forwards it, with ids from `first_id` on.

    The field `sequence` of a request without a session is free: it keeps the client's own id.
    """
    _, session, _, _, _, consistency, flags, _, staleness_ms = batch[0]
    shared = deadline_ms, consistency, flags | _FORWARDED
    return [
        new_record(
            Request,
            (new_id, session, sequence if session else own_id, ack, *shared, body, staleness_ms),
        )
        for new_id, (own_id, _, sequence, ack, _, _, _, body, _) in enumerate(batch, first_id)
    ]


class Reply(NamedTuple):
    """The answer to one request.

    `index` is that of the entry that was applied (writes) or of the state that was read (reads), 0
    if there is none. `leader` is a member id to ask instead, 0 if none is known. `body` is the
    state machine's result, or the reason for a refusal as UTF-8 text. `delay_ms`: with BUSY, when
    to try again. `staleness_ms`: for a stale read, how long ago this state was the newest. With a
    limit this is proven, for the moment when the request arrived; without one it is an estimate,
    the time since this node last had contact with a leader.

    A refusal may have a tenth item, its `note`. It is no field, so that other replies stay as short
    as older clients expect them.
    """

    request_id: Natural
    code: Natural
    member_id: Natural
    term: Natural
    index: Natural  # type: ignore[assignment]  # a field, not tuple.index
    leader: Natural
    body: bytes
    delay_ms: Natural = 0
    staleness_ms: Natural = 0

    def __repr__(self) -> str:
        items = zip((*self._fields, "note"), self, strict=False)
        return f"Reply({', '.join(f'{name}={value!r}' for name, value in items)})"

    @property
    def note(self) -> bytes:
        """Details beside a refusal whose text is replicated, as UTF-8; usually empty."""
        rest: tuple[bytes, ...] = self[len(self._fields) :]  # type: ignore[assignment]
        return rest[0] if rest else b""

    def with_note(self, note: bytes) -> Reply:
        """Return this refusal with details."""
        return new_record(Reply, (*self[: len(self._fields)], note))


_AFTER_ID = itemgetter(slice(1, None))


def ok_replies(
    request_ids: Iterable[int],
    indices: Iterable[int],
    results: Iterable[bytes],
    *,
    member_id: int,
    term: int,
    leader: int,
) -> list[Reply]:
    """Return one node's replies to writes that were applied, each at its index."""
    codes, members, terms, leaders, zeros = map(repeat, (Code.OK, member_id, term, leader, 0))
    columns = request_ids, codes, members, terms, indices, leaders, results, zeros, zeros
    return [*map(new_record, repeat(Reply), zip(*columns, strict=False))]


def with_request_ids(replies: Iterable[Reply], request_ids: Iterable[int]) -> list[Reply]:
    """Return the same replies for requests with other ids."""
    fields = map(add, zip(request_ids), map(_AFTER_ID, replies))
    return [*map(new_record, repeat(Reply), fields)]


class Part(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """One reply to a subscription. Parts are numbered from 1, so that a client detects a gap.

    `rights_digest` changes with the node's users and access keys, and is 0 while it has had none.
    A gateway shares a subscription between callers, and checks them again whenever this changes.
    """

    number: Natural
    is_last: bool
    body: bytes
    rights_digest: Natural = 0


class KeepAlive(msgspec.Struct, frozen=True, array_like=True):
    """The request ids of this connection's subscriptions that are to outlive their deadlines."""

    subscriptions: list[Natural]


class KeptAlive(msgspec.Struct, frozen=True, array_like=True):
    """The reply to a keep-alive. The node does not have the subscriptions that it leaves out.

    `progress` is a page of changes without items. It holds for each subscription in `current` whose
    client has received that number of parts. Those in `behind` may have changes still to come.
    """

    progress: bytes
    current: dict[Natural, Natural]
    behind: list[Natural]


class Answer(msgspec.Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Metadata of a client result. Every result that is not a plain value has these fields.

    `node` answered the request in `term`; it is the leader if the node `via` forwarded the request.
    `index` is that of the log entry that was applied, or of the state that was read. `staleness_ms`
    is how old a stale read was, as `Reply` defines it; None if the node has never seen a leader,
    and 0 for all other requests. With `request_id`, `zraft trace` shows what the nodes did.
    """

    node: str = ""
    via: str = ""
    term: int = 0
    index: int = 0
    staleness_ms: int | None = 0
    request_id: str = ""
