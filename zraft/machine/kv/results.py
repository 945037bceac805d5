"""The key-value store's results: their types and codec.

    item     [key, value, create_revision, mod_revision, version, lease]
    put      [revision]                  delete  [revision, deleted]
    cas      [revision, succeeded, item | nil]              incr    [revision, value]
    get      [revision, item | nil]      range   [revision, [item, …], total, more]
    txn      [revision, succeeded, [response, …]], a response being
             [PUT]  [DELETE, n]  [DELETE_RANGE, n, more]  [GET, item | nil]
             [RANGE, [item, …], total, more]  [SET, item | nil]  [TAKE, [item, …], more]
             [TXN, succeeded, [response, …]]  [DELETE_ALL, n] or [DELETE_ALL, n, [item, …]]
    set      [revision, item | nil]      compact, bounds and advance  [revision]
    grant    [revision, lease]           renew  [revision, [expired lease, …]]
    revoke and expire  [revision, deleted, more]
    lease    [revision, nil | [ttl_ms, left_ms, count, [key, …]]]
    leases   [revision, [[lease, ttl_ms, left_ms, count], …], more]
    changes  [revision, [item, …], through, extra], and if requested [replaced item | nil, …]
    level    [revision, level, txn_operations]

A range result at an earlier revision has a fifth field, `rest`. If it is not empty, the result,
including `total`, covers only the keys before it, and the next query starts there.

Each starts with the store's revision after the command, or at the time of the query. Arrays grow at
the end only. Malformed bytes raise DecodeError.

The client returns these classes, after recording which node answered (`Answer`). A result that
means "no" or "nothing" is false.
"""

import struct
from typing import Any, Literal, NamedTuple

import msgpack

from zraft.core.records import new_record
from zraft.errors import DecodeError
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import (
    DELETE,
    DELETE_ALL,
    DELETE_RANGE,
    GET,
    PUT,
    RANGE,
    SET,
    TAKE,
    TXN,
    is_number,
)
from zraft.machine.kv.history import TXN_OPERATIONS
from zraft.protocol.client import Answer
from zraft.protocol.entries import MAX_U64

COMPACTED, FULL = refusals.COMPACTED, refusals.FULL
NOT_KEPT, IN_THE_FUTURE = refusals.NOT_KEPT, refusals.IN_THE_FUTURE

_packer = msgpack.Packer(use_bin_type=True, autoreset=True)
_pack = _packer.pack

_NOT_NATURAL = "a result holds something that is not a natural number"


class KeyValue(NamedTuple):
    """One key as the store holds it.

    `version` counts the puts since the key was created (1 = created); `create_revision` and
    `mod_revision` are the store's revision at its creation and at its last put. `value` is empty
    when only keys were asked for.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class PutResult(Answer, frozen=True):
    """The result of a put; `revision` is also the key's `mod_revision`."""

    revision: int


class DeleteResult(Answer, frozen=True):
    """The result of a delete: the number of deleted keys."""

    revision: int
    deleted: int

    def __bool__(self) -> bool:
        return self.deleted > 0


class CasResult(Answer, frozen=True):
    """The result of a cas. After a failure, `current` is the key, or None if it is absent."""

    revision: int
    succeeded: bool
    current: KeyValue | None

    def __bool__(self) -> bool:
        return self.succeeded


class IncrResult(Answer, frozen=True):
    """The number that a key holds after an increment. The result equals that number."""

    revision: int
    value: int

    def __bool__(self) -> bool:
        return self.value != 0

    def __eq__(self, other: object) -> bool:
        if isinstance(other, int | float):  # as in `if incr(key) == 1`, which works with Redis
            return self.value == other
        return Answer.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self.value)


class GetResult(Answer, frozen=True):
    """A key, or None if it does not exist."""

    revision: int
    item: KeyValue | None

    def __bool__(self) -> bool:
        return self.item is not None


class RangeResult(Answer, frozen=True):
    """A page of a range. `total` counts the keys of the whole range; `more` if pages follow.

    If `rest` is not empty, the page and `total` cover only the keys before it.
    """

    revision: int
    items: list[KeyValue]
    total: int
    more: bool
    rest: bytes = b""

    def __bool__(self) -> bool:
        return bool(self.items)


class HashesResult(Answer, frozen=True):
    """The hashes of a page of a range, in the order of their keys."""

    revision: int
    hashes: tuple[int, ...]


class CompactResult(Answer, frozen=True):
    """The result of a compaction; `revision` is the store's current revision."""

    revision: int


class SetResult(Answer, frozen=True):
    """The result of a put with options; `previous` is the replaced item, if requested."""

    revision: int
    previous: KeyValue | None


class LeaseResult(Answer, frozen=True):
    """The id of a granted lease."""

    revision: int
    lease: int


class RenewResult(Answer, frozen=True):
    """The result of a renewal. `over` lists the leases that had expired or do not exist."""

    revision: int
    over: list[int]

    def __bool__(self) -> bool:
        return not self.over


class RevokeResult(Answer, frozen=True):
    """The result of a revocation: the number of deleted keys. Below level 5, `more` may remain."""

    revision: int
    deleted: int
    more: bool


class LeaseFacts(NamedTuple):
    """A lease's TTL, its remaining time, its number of keys, and a page of those keys."""

    ttl_ms: int
    left_ms: int
    total: int
    keys: list[bytes]


class LeaseFactsResult(Answer, frozen=True):
    """A lease, or None if it does not exist."""

    revision: int
    facts: LeaseFacts | None

    def __bool__(self) -> bool:
        return self.facts is not None


class LeaseSummary(NamedTuple):
    """A lease in a listing: its id, TTL, remaining time and number of keys."""

    lease: int
    ttl_ms: int
    left_ms: int
    total: int


class LeasesResult(Answer, frozen=True):
    """A page of all leases; `more` if others follow."""

    revision: int
    leases: list[LeaseSummary]
    more: bool


class Event(NamedTuple):
    """A put or delete of a key at a revision.

    `type` is "put" or "delete". The other fields are those of a `KeyValue`, empty after a delete.
    """

    type: Literal["put", "delete"]
    key: bytes
    value: bytes
    revision: int
    create_revision: int
    version: int
    lease: int


class ChangesResult(Answer, frozen=True):
    """The events up to revision `through`, in order; `revision` is the store's current one.

    If `extra` is not 0, the page also covers that many changes of the revision after `through`.
    If the query asked for it, `previous` has the item that each event replaced: None for a new key,
    and for the events of the revision that `compact` was last called with.
    """

    revision: int
    events: list[Event]
    through: int
    extra: int = 0
    previous: list[KeyValue | None] = []  # noqa: RUF012  # msgspec copies it

    def __bool__(self) -> bool:
        return bool(self.events)


class LevelResult(Answer, frozen=True):
    """The level in force, and how many operations a branch of a transaction may have."""

    revision: int
    level: int
    txn_operations: int = TXN_OPERATIONS


class TimeResult(NamedTuple):
    """Bounds of the cluster's time, and whether a deploy holds the commands of the user's code.

    The bounds are in milliseconds since the epoch, and 0 if the node does not know them.
    """

    earliest_ms: int
    latest_ms: int
    is_held: bool


class TxnResult(Answer, frozen=True):
    """The branch that ran, and one response for each of its operations.

    A put gives None, or the replaced `KeyValue` if it was requested; a delete the number of deleted
    keys; a get a `KeyValue` or None; a range or a take a `RangeResult`; a nested txn a `TxnResult`.

    A `DeleteAll` with `previous` gives a `RangeResult` of the deleted items. `more` is true if a
    deleted range still has keys, which happens only below level 5.
    """

    revision: int
    succeeded: bool
    responses: list[Response]
    more: bool = False

    def __bool__(self) -> bool:
        return self.succeeded


Response = int | KeyValue | RangeResult | TxnResult | None
"""The result of one operation of a transaction."""


def encode_result(fields: tuple[object, ...]) -> bytes:
    """Return a result; `fields` starts with the revision."""
    packed: bytes = _pack(fields)
    return packed


def _result(data: bytes, count: int) -> list[Any]:
    try:
        fields = msgpack.unpackb(data, max_str_len=0, max_map_len=0, max_ext_len=0)
    except ValueError, TypeError, msgpack.exceptions.UnpackException, RecursionError:
        raise DecodeError("an answer is not a result of the key-value store") from None
    if type(fields) is not list or len(fields) < count:
        raise DecodeError("a result of the key-value store is too short")
    if type(fields[0]) is not int or fields[0] < 0:
        raise DecodeError(_NOT_NATURAL)
    return fields


def _natural(value: object) -> int:
    if type(value) is not int or not 0 <= value <= MAX_U64:
        raise DecodeError(_NOT_NATURAL)
    return value


def _truth(value: object) -> bool:
    if type(value) is not bool:
        raise DecodeError("a result holds something that is not a boolean")
    return value


def _item(fields: object) -> KeyValue:
    if type(fields) is not list or len(fields) < 6:
        raise DecodeError("an item is an array of six or more")
    key, value, created, modified, version, lease = item = fields[:6]
    if type(key) is not bytes or type(value) is not bytes:
        raise DecodeError("a key or a value is not bytes")
    # Each get comes here, so the numbers are checked at once. msgpack has none above MAX_U64.
    are_integers = type(created) is type(modified) is type(version) is type(lease) is int
    if not are_integers or created | modified | version | lease < 0:
        raise DecodeError(_NOT_NATURAL)
    return new_record(KeyValue, item)


def _maybe_item(fields: object) -> KeyValue | None:
    return None if fields is None else _item(fields)


def _page(revision: int, fields: list[Any]) -> RangeResult:
    if len(fields) < 3 or type(fields[0]) is not list:
        raise DecodeError("a page is an array of items, a count and a flag")
    items = [_item(item) for item in fields[0]]
    rest = fields[3] if len(fields) > 3 else b""
    if type(rest) is not bytes:
        raise DecodeError("a page does not end at a key")
    return RangeResult(revision, items, _natural(fields[1]), _truth(fields[2]), rest)


def decode_put_result(data: bytes) -> PutResult:
    """Return the content of `[revision]`; DecodeError."""
    return PutResult(_result(data, 1)[0])


def decode_delete_result(data: bytes) -> DeleteResult:
    """Return the content of `[revision, deleted]`; DecodeError."""
    fields = _result(data, 2)
    return DeleteResult(fields[0], _natural(fields[1]))


def decode_cas_result(data: bytes) -> CasResult:
    """Return the content of `[revision, succeeded, item | nil]`; DecodeError."""
    fields = _result(data, 3)
    return CasResult(fields[0], _truth(fields[1]), _maybe_item(fields[2]))


def decode_incr_result(data: bytes) -> IncrResult:
    """Return the content of `[revision, value]`; DecodeError."""
    fields = _result(data, 2)
    if not is_number(fields[1]):
        raise DecodeError("a result holds something that is not a number")
    return IncrResult(fields[0], fields[1])


def decode_get_result(data: bytes) -> GetResult:
    """Return the content of `[revision, item | nil]`; DecodeError."""
    fields = _result(data, 2)
    return GetResult(fields[0], _maybe_item(fields[1]))


def decode_range_result(data: bytes) -> RangeResult:
    """Return the content of `[revision, [item, …], total, more]`; DecodeError."""
    fields = _result(data, 4)
    return _page(fields[0], fields[1:])


def decode_hashes_result(data: bytes) -> HashesResult:
    """Return the content of `[revision, hashes]`; DecodeError."""
    revision, packed = _result(data, 2)[:2]
    if type(packed) is not bytes or len(packed) % 8:
        raise DecodeError("hashes have eight bytes each")
    return HashesResult(revision, struct.unpack(f">{len(packed) // 8}Q", packed))


def decode_set_result(data: bytes) -> SetResult:
    """Return the content of `[revision, item | nil]`; DecodeError."""
    fields = _result(data, 2)
    return SetResult(fields[0], _maybe_item(fields[1]))


def decode_lease_result(data: bytes) -> LeaseResult:
    """Return the content of `[revision, lease]`; DecodeError."""
    fields = _result(data, 2)
    return LeaseResult(fields[0], _natural(fields[1]))


def decode_renew_result(data: bytes) -> RenewResult:
    """Return the content of `[revision, [lease, …]]`; DecodeError."""
    fields = _result(data, 2)
    if type(fields[1]) is not list:
        raise DecodeError("leases are not an array")
    return RenewResult(fields[0], [_natural(lease) for lease in fields[1]])


def decode_early_ttls(data: bytes) -> list[int]:
    """Return the leases' TTLs in a renewal's result if it was given early, or else none."""
    fields = _result(data, 2)
    ttls_ms = fields[2] if len(fields) > 2 else []
    if type(ttls_ms) is not list:
        raise DecodeError("TTLs are not an array")
    return [*map(_natural, ttls_ms)]


def decode_revoke_result(data: bytes) -> RevokeResult:
    """Return the content of `[revision, deleted, more]`; DecodeError."""
    fields = _result(data, 3)
    return RevokeResult(fields[0], _natural(fields[1]), _truth(fields[2]))


def decode_lease_facts(data: bytes) -> LeaseFactsResult:
    """Return the content of `[revision, nil | [ttl_ms, left_ms, count, [key, …]]]`; DecodeError."""
    fields = _result(data, 2)
    found = fields[1]
    if found is None:
        return LeaseFactsResult(fields[0], None)
    if type(found) is not list or len(found) < 4 or type(found[3]) is not list:
        raise DecodeError("a lease is an array of four or more")
    if any(type(key) is not bytes for key in found[3]):
        raise DecodeError("a key of a lease is not bytes")
    ttl_ms, left_ms, total = [_natural(number) for number in found[:3]]
    return LeaseFactsResult(fields[0], LeaseFacts(ttl_ms, left_ms, total, found[3]))


def decode_leases_result(data: bytes) -> LeasesResult:
    """Return the content of `[revision, [[lease, ttl_ms, left_ms, count], …], more]`."""
    fields = _result(data, 3)
    rows = fields[1]
    if type(rows) is not list or any(type(row) is not list or len(row) < 4 for row in rows):
        raise DecodeError("leases are not arrays of four or more")
    leases = [LeaseSummary(*map(_natural, row[:4])) for row in rows]
    return LeasesResult(fields[0], leases, _truth(fields[2]))


def decode_changes_result(data: bytes) -> ChangesResult:
    """Return the content of `[revision, [item, …], through, extra, previous]`; DecodeError."""
    fields = _result(data, 4)
    items, replaced = fields[1], fields[4] if len(fields) > 4 else []
    if type(items) is not list or type(replaced) is not list:
        raise DecodeError("events are not an array")
    if replaced and len(replaced) != len(items):
        raise DecodeError("events and the items that they replaced differ in number")
    events = [_event(_item(item)) for item in items]
    previous = [_maybe_item(item) for item in replaced]
    return ChangesResult(fields[0], events, _natural(fields[2]), _natural(fields[3]), previous)


def decode_level_result(data: bytes) -> LevelResult:
    """Return the content of `[revision, level, txn_operations]`; DecodeError."""
    fields = _result(data, 2)
    return LevelResult(fields[0], *map(_natural, fields[1:3]))  # 0.5.0 sends no limit


def decode_time_result(data: bytes) -> TimeResult:
    """Return the content of `[revision, earliest_ms, latest_ms, is_held]`; DecodeError."""
    _, earliest_ms, latest_ms, is_held, *_ = _result(data, 4)
    return TimeResult(_natural(earliest_ms), _natural(latest_ms), is_held is True)


def _event(item: KeyValue) -> Event:
    key, value, created, changed, version, lease = item
    return Event("put" if version else "delete", key, value, changed, created, version, lease)


def decode_compact_result(data: bytes) -> CompactResult:
    """Return the content of `[revision]`; DecodeError."""
    return CompactResult(_result(data, 1)[0])


def decode_txn_result(data: bytes) -> TxnResult:
    """Return the content of `[revision, succeeded, [response, …]]`; DecodeError."""
    fields = _result(data, 3)
    return _txn(fields[0], fields[1:])


def _txn(revision: int, fields: list[Any]) -> TxnResult:
    if len(fields) < 2 or type(fields[1]) is not list:
        raise DecodeError("responses are not an array")
    responses = [_response(revision, part) for part in fields[1]]
    more = any(part[0] == DELETE_RANGE and len(part) > 2 and part[2] for part in fields[1])
    return TxnResult(revision, _truth(fields[0]), responses, more)


def _response(revision: int, part: object) -> Response:
    if type(part) is not list or not part:
        raise DecodeError("a response is not an array")
    if part[0] == PUT:
        return None
    if part[0] == RANGE:
        return _page(revision, part[1:])
    if part[0] == TXN:
        return _txn(revision, part[1:])
    if len(part) < 2:
        raise DecodeError("a response is too short")
    if part[0] == TAKE and type(part[1]) is list:
        return _page(revision, [part[1], len(part[1]), *part[2:]])
    if part[0] == DELETE_ALL and len(part) > 2 and type(part[2]) is list:
        return _page(revision, [part[2], part[1], _natural(part[1]) > len(part[2])])
    if part[0] in (DELETE, DELETE_RANGE, DELETE_ALL):  # not a set: the value may be anything
        return _natural(part[1])
    if part[0] in (GET, SET):
        return _maybe_item(part[1])
    raise DecodeError("a response that this version does not know")
