"""What a client asks a node, and the node's replies: values, not bytes.

They are positional tuples, which `zraft.protocol.wire` encodes as MessagePack.
"""

from __future__ import annotations

from enum import IntEnum, IntFlag
from typing import Annotated, NamedTuple

import msgspec

PROTOCOL_VERSION = 1

Natural = Annotated[int, msgspec.Meta(ge=0)]
"""The limit for a number on the wire: MessagePack has none from 2^64 on."""

STALENESS_UNKNOWN_MS = 1 << 40
"""The staleness that a node reports if it never heard from a leader: it may be any age."""


class Consistency(IntEnum):
    """What a request may see. `WRITE` is a command and goes through the log."""

    WRITE = 0
    LINEARIZABLE = 1  # ReadIndex (thesis §6.4)
    LEASE = 2  # answered only by the leader, if allowed; relies on clocks (thesis §6.4.1)
    STALE = 3  # any node, as of its applied index


class Flag(IntFlag):
    """Bits of a request's `flags`."""

    NONE = 0
    FORWARDED = 1  # a node forwarded it; it is forwarded only once
    BARRIER = 2  # a write that changes nothing; answered once it is applied
    SESSION = 4  # about a session: the body says what (zraft.machine.session_ops)
    FORBIDDEN = 8  # the node that received it found that its sender may only read
    WAIT = 16  # a question about changes: answered when there is one, or at the deadline
    SUBSCRIBE = 32  # with WAIT: answered again and again, by `Part`s, until the last one


class Code(IntEnum):
    """How a request ended. Only `UNKNOWN` may have been applied without anyone knowing."""

    OK = 0
    UNAVAILABLE = 1  # not applied: no leader in time, or the entry was replaced by another
    NOT_LEADER = 2  # not applied: ask the leader named in the reply
    BUSY = 3  # not applied: too many requests wait
    UNKNOWN = 4  # may be applied
    INVALID = 5  # the state machine refused it; that refusal is replicated
    TOO_LARGE = 6  # not applied
    UNSUPPORTED = 7  # not applied: this node does not know how
    SESSION_EXPIRED = 8  # not applied now; whether it was before is no longer known
    WITHDRAWN = 9  # not applied, and never will be: someone asked, which withdrew it
    PART = 10  # one of the replies to a subscription: its body is a `Part`


class Request(NamedTuple):
    """One client request. `deadline_ms` is how long the client waits for the answer, from now.

    With a `session`, a write is applied once however often it arrives (thesis §6.3). Its name is
    (session, sequence); the client no longer needs results of sequences below `ack_below`.
    `max_staleness_ms` limits a stale read; 0: no limit.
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


class Reply(NamedTuple):
    """The answer to one request.

    `index` is that of the entry that was applied (writes) or of the state that was read (reads), 0
    if there is none. `leader` is a member id to ask instead, 0 if none is known. `body` is the
    state machine's result, or the reason for a refusal as UTF-8 text. `delay_ms`: with BUSY, when
    to try again. `staleness_ms`: for a stale read, how long ago this state was the newest. With a
    limit this is proven, for the moment when the request arrived; without one it is an estimate,
    the time since this node last heard from a leader.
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


class Part(msgspec.Struct, frozen=True, array_like=True):
    """One answer to a subscription. They count from 1, so that a client notices a dropped one."""

    number: Natural
    is_last: bool
    body: bytes


class Answer(msgspec.Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Where a result came from. Every result of a client that is not a plain value has these.

    `node` answered the request in `term`; it is the leader if the node `via` forwarded the request.
    `index` is that of the log entry that was applied, or of the state that was read. `staleness_ms`
    is how old a stale read was, as `Reply` defines it; None if the node never heard from a leader,
    and 0 for all other requests. With `request_id`, `zraft trace` shows what the nodes did.
    """

    node: str = ""
    via: str = ""
    term: int = 0
    index: int = 0
    staleness_ms: int | None = 0
    request_id: str = ""
