"""Operations on sessions: the bodies of SESSION entries, and their results.

    open      [1, ttl_ms, max_sessions, max_bytes]   → [ttl_ms]; the session is the entry's index
    keep      [2]                                    → []
    close     [3]                                    → []
    resolve   [4]                                    → [fate, index, code, result]

The entry's header holds the session, and the sequence to resolve. Clients send the same bodies,
except that they open a session with `[1]`, or with `[1, predecessor]` if it replaces another one.
The leader then moves the predecessor into the header, and inserts the values of its own
configuration. So the values are in the log, and all nodes use the same ones.
"""

from enum import IntEnum
from typing import NamedTuple

from zraft.errors import DecodeError
from zraft.protocol.entries import naturals, pack, unpack


class SessionOp(IntEnum):
    """What a SESSION entry does. The numbers are used on disk and on the wire."""

    OPEN = 1
    KEEP = 2  # keep the session alive, as if it had been used
    CLOSE = 3
    RESOLVE = 4  # get a request's outcome; if it was not applied, it never will be


_OPS = {int(op): op for op in SessionOp}


class SessionLimits(NamedTuple):
    """The limits with which a session is opened. `max_bytes` then applies to all sessions."""

    ttl_ms: int = 1_800_000
    max_sessions: int = 10_000
    max_bytes: int = 64 << 20


class WriteOutcome(IntEnum):
    """The outcome of a request whose reply was lost."""

    WITHDRAWN = 0  # not applied, and it never will be
    APPLIED = 1
    FORGOTTEN = 2  # the client had acknowledged the result


class Resolution(NamedTuple):
    """The result of a resolve. Unless the command was applied, only `fate` has a meaning."""

    fate: WriteOutcome
    index: int = 0  # type: ignore[assignment]  # a field, not tuple.index
    code: int = 0
    result: bytes = b""


def encode_op(op: SessionOp, predecessor: int = 0) -> bytes:
    """Return the body that a client sends."""
    return pack([int(op), predecessor] if predecessor else [int(op)])


def encode_open(terms: SessionLimits) -> bytes:
    """Return the body of the entry that opens a session."""
    return pack([int(SessionOp.OPEN), *terms])


def decode_op(body: bytes) -> tuple[SessionOp, list[int]]:
    """Return the operation and the numbers that follow it; DecodeError."""
    fields = unpack(body)
    if type(fields) is not list or not fields:
        raise DecodeError("not something that can be done to a session")
    number, *numbers = naturals(fields, "a session's entry")
    op = _OPS.get(number)
    if op is None:
        raise DecodeError("something to be done to a session that this version does not know")
    return op, numbers


def decode_terms(numbers: list[int]) -> SessionLimits:
    """Return the terms of an opening entry; DecodeError."""
    if len(numbers) < len(SessionLimits._fields) or not all(numbers[: len(SessionLimits._fields)]):
        raise DecodeError("a session is opened without its terms")
    return SessionLimits(*numbers[: len(SessionLimits._fields)])


def encode_resolution(resolution: Resolution) -> bytes:
    """Return the result of a resolve."""
    return pack([int(field) if type(field) is not bytes else field for field in resolution])


def decode_resolution(data: bytes) -> Resolution:
    """Return the content of a resolve's result; DecodeError."""
    fields = unpack(data)
    if type(fields) is not list or len(fields) < 4 or type(fields[3]) is not bytes:
        raise DecodeError("not the result of a resolve")
    fate, index, code = naturals(fields[:3], "the result of a resolve")
    if fate not in {*WriteOutcome}:
        raise DecodeError("the result of a resolve is one that this version does not know")
    return Resolution(WriteOutcome(fate), index, code, fields[3])


def decode_opened(data: bytes) -> int:
    """Return the ttl in the result of opening a session, in ms; DecodeError."""
    fields = unpack(data)
    if type(fields) is not list or not fields:
        raise DecodeError("not the result of opening a session")
    return naturals(fields[:1], "the result of opening a session")[0]
