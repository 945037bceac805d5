"""The format of store histories: transactions, watches, leases, locks and queues.

One JSON object per line, in any order:

    {"op":"txn","process":"c1.0","if":[["version","a","=",0]],"then":[["put","a","1.7"],["get","b"]],
     "else":[["get","a"]],"succeeded":true,"answers":[null,[]],"revision":12,
     "invoke":1720000123,"return":1720009876,"status":"ok"}
    {"op":"watch","process":"w2","prefix":"","after":11,"through":12,"newest":12,
     "events":[["a","1.7",12,12,1,0]],"invoke":1720000100,"return":1720009990}
    {"op":"lease","process":"c1.0","lease":90,"ttl_ms":2000,"invoke":…,"return":…,"status":"ok"}

A *txn* is any request about keys: a plain read is one without conditions. Its steps are
`["put", key, value, lease]`, `["delete", key]`, `["get", key]` and `["scan", prefix]`. Their
answers are null, how many were deleted, and for both reads a list of items. An item is
`[key, value, created, modified, version, lease]`. With `at`, the reads are about that older
revision. Each value is written once, so that it identifies its writer.

A *watch* line is one response to a watcher: all changes of keys with the prefix after revision
`after`, up to and including `through`. A deleted key has a null value, and version 0. `newest` is
the store's revision at the node that answered, or 0 if the response does not tell. A *lease* line
is a grant or a renewal.

A *lock* line is one time that a client held the lock `name`: it got `token` at `return`, and could
rely on it until `until`. Its `status` is that of a write that checked the token, and `wrote` that
write's revision. An *enqueue* line is the put of the job `name`, which no other job has. A
*delivery* line is like a lock line, for a job; its `status` is that of the acknowledgement.

`status`, `invoke` and `return` are those of `zraft.testing.checker.history`.
"""

from pathlib import Path
from typing import Any, Literal, get_args

import msgspec

from zraft.testing.checker.history import HistoryError, Number, Status, read_decoded

Relation = Literal["=", "!=", "<", ">"]


class Item(msgspec.Struct, frozen=True, array_like=True):
    """A stored key, or a watch event for it; version 0 means that it was deleted."""

    key: str
    value: str | None
    created: Number
    modified: Number
    version: Number
    lease: int = 0


class Condition(msgspec.Struct, frozen=True, array_like=True):
    """A condition of a transaction. A key that does not exist has 0 for all but its value."""

    what: Literal["value", "version", "created", "modified", "lease"]
    key: str
    relation: Relation
    operand: str | int


class Put(msgspec.Struct, frozen=True, array_like=True, tag="put"):
    """Set a key."""

    key: str
    value: str
    lease: int = 0


class Get(msgspec.Struct, frozen=True, array_like=True, tag="get"):
    """Read a key."""

    key: str


class Delete(msgspec.Struct, frozen=True, array_like=True, tag="delete"):
    """Delete a key."""

    key: str


class Scan(msgspec.Struct, frozen=True, array_like=True, tag="scan"):
    """Read all keys with a prefix."""

    prefix: str


Step = Put | Get | Delete | Scan
Answer = int | list[Item] | None
"""A step's result: null for a put, the count for a delete, the items for a get or a scan."""


class Txn(msgspec.Struct, frozen=True, kw_only=True, tag_field="op", tag="txn"):
    """One transaction: its conditions, both branches, and its result if it was acknowledged."""

    process: str
    conditions: list[Condition] = msgspec.field(name="if", default_factory=list)
    then: list[Step]
    otherwise: list[Step] = msgspec.field(name="else", default_factory=list)
    at: Number = 0
    succeeded: bool = True
    answers: list[Answer] = []
    revision: Number = 0
    invoke_ns: Number = msgspec.field(name="invoke")
    return_ns: Number | None = msgspec.field(name="return", default=None)
    status: Status
    note: dict[str, Any] = {}


class WatchResponse(msgspec.Struct, frozen=True, kw_only=True, tag_field="op", tag="watch"):
    """One watch response: all events after the revision `after`, up to `through`."""

    process: str
    prefix: str
    after: Number
    through: Number
    newest: Number
    events: list[Item]
    invoke_ns: Number = msgspec.field(name="invoke")
    return_ns: Number = msgspec.field(name="return")
    note: dict[str, Any] = {}


class Lease(msgspec.Struct, frozen=True, kw_only=True, tag_field="op", tag="lease"):
    """A lease grant or renewal, which restarts the TTL."""

    process: str
    lease: int
    ttl_ms: Number
    invoke_ns: Number = msgspec.field(name="invoke")
    return_ns: Number | None = msgspec.field(name="return", default=None)
    status: Status
    note: dict[str, Any] = {}


class Ownership(msgspec.Struct, frozen=True, kw_only=True, tag_field="op"):
    """Exclusive ownership of a lock or a job, from `return_ns` to `until_ns`."""

    process: str
    name: str
    token: int
    invoke_ns: Number = msgspec.field(name="invoke")
    return_ns: Number = msgspec.field(name="return")
    until_ns: Number = msgspec.field(name="until")
    status: Status


class Locked(Ownership, frozen=True, kw_only=True, tag="lock"):
    """One acquisition of a lock. `wrote`: the revision of its fenced write; 0 if unknown."""

    wrote: Number = 0


class Delivered(Ownership, frozen=True, kw_only=True, tag="delivery"):
    """One delivery of a job to a worker."""


class Enqueued(msgspec.Struct, frozen=True, kw_only=True, tag_field="op", tag="enqueue"):
    """The submission of a job to the queue."""

    process: str
    name: str
    invoke_ns: Number = msgspec.field(name="invoke")
    status: Status


Line = Txn | WatchResponse | Lease | Locked | Delivered | Enqueued
OPS = {kind.__struct_config__.tag for kind in get_args(Line)}

_decoder = msgspec.json.Decoder(Line)
_encoder = msgspec.json.Encoder()


def find_fault(line: Line) -> str | None:
    """Return the rule of the format that a line breaks, or None."""
    if isinstance(line, Ownership | Enqueued):
        return None
    if isinstance(line, WatchResponse):
        return None if line.after <= line.through else '"through" is before "after"'
    if (line.return_ns is None) != (line.status == "unknown"):
        return 'only an unknown outcome has no "return"'
    if isinstance(line, Txn):
        for condition in line.conditions:
            if isinstance(condition.operand, str) != (condition.what == "value"):
                kind = "a string" if condition.what == "value" else "a number"
                return f'a condition on "{condition.what}" compares it with {kind}'
    if isinstance(line, Txn) and line.status == "ok":
        branch = line.then if line.succeeded else line.otherwise
        if len(line.answers) != len(branch):
            return "each step of the branch that ran has an answer"
        if line.revision < 1:
            return 'a transaction with status "ok" has a "revision"'
    return None


def has_outcome(line: Line) -> bool:
    """Return whether a line has a result that can be checked."""
    if isinstance(line, WatchResponse):
        return bool(line.events)
    return isinstance(line, Ownership) or (isinstance(line, Txn) and line.status == "ok")


def decode_line(data: bytes) -> Line:
    """Decode one line; HistoryError if it breaks a rule of the format."""
    try:
        line = _decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise HistoryError("this is not a line of a store history", why=str(error)) from None
    fault = find_fault(line)
    if fault is not None:
        raise HistoryError("this line breaks a rule of the format", why=fault)
    return line


def encode_line(line: Line) -> bytes:
    """Return one line, without the line break."""
    fault = find_fault(line)
    assert fault is None, f"{fault}: {line}"
    return _encoder.encode(line)


def read_store_history(path: Path) -> list[Line]:
    """Return the lines of a file, in its order; HistoryError names file and line."""
    return read_decoded(path, decode_line)
