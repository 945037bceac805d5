"""Calls to a class that lives beside the key-value store, and their refusals.

    [CALL, class name, call, fence key, fence token]     from level 6 on

`call` is what a cluster that replicates only this class takes (`calls`), and the result is the same
too. With a fence key, a command runs only if that key exists and was created at the revision
`fence token`. Like the store's messages this has no text fields, so below level 6 every version
refuses it with the same words.

The refusals of commands are replicated results: never change one.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from zraft.core.records import new_record
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import CALL, CALL_HEAD
from zraft.protocol.client import Natural
from zraft.protocol.entries import pack

NOT_A_CALL = "not a call that fits the replicated class"
FENCED = "the lock that fences the command is lost"
NO_CLASS = "the log holds no class"
"""The start of `no_class`."""

SHELL_HEAD = b"\xc1"
"""Begins a request of `shell`. No MessagePack begins so: older versions say NOT_A_CALL."""
SQL_HEAD = b"\xc1zraft-sql\xc1"
"""A read that contains these bytes anywhere is for administrators. Thus no check of rights has to
unwrap a watched or an addressed query, and no other spelling of a wrapper gets past one."""


class Fence(NamedTuple):
    """The key of a lock's holder, and the revision that created it."""

    key: bytes
    token: int


NO_FENCE = Fence(b"", 0)


class Addressed(NamedTuple):
    """A call that is still encoded, and the class that it is for."""

    name: str
    call: bytes
    fence: Fence


split_addressed = msgspec.msgpack.Decoder(tuple[int, bytes, bytes, bytes, Natural]).decode
"""Return the five fields of a body as they are; MsgspecError."""


def encode_addressed(name: str, call: bytes, fence: Fence = NO_FENCE) -> bytes:
    """Return the command or query that takes a call to a class."""
    return pack((CALL, name.encode(), call, *fence))


def is_addressed(body: bytes) -> bool:
    """Return whether a command or query is for a class, without decoding it."""
    return body.startswith(CALL_HEAD)


def decode_addressed(body: bytes) -> Addressed:
    """Decode a body that `is_addressed`; CommandError."""
    try:
        _, name, call, key, token = split_addressed(body)
        fence = Fence(key, token) if key or token else NO_FENCE
        addressed: Addressed = new_record(Addressed, (name.decode(), call, fence))
    except msgspec.MsgspecError, UnicodeDecodeError:
        raise CommandError(NOT_A_CALL) from None
    return addressed


def no_class(name: str, in_force: Iterable[str]) -> str:
    """Return the refusal of a call to a class that is not in force."""
    return f"{NO_CLASS} {name:.200}; it holds {', '.join(sorted(in_force)) or 'none'}"


def class_in(call: bytes) -> str | None:
    """Return the class beside the store that a call names, "" for the machine, or None."""
    try:
        return decode_addressed(call).name if is_addressed(call) else ""
    except CommandError:
        return None
