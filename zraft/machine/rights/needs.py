"""The rights that a command or query needs. They do not depend on what the store holds.

A range counts as a whole, and a transaction with both of its branches. So a refusal reveals nothing
about the keys. Whatever `needs_of` does not list is for admins.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from zraft.machine.kv import commands as kv
from zraft.machine.kv.key_order import KeyOrder
from zraft.machine.objects.addressed import Addressed
from zraft.machine.rights.ranges import ALL_KEYS, KeyRange, KeySet, Rights

OBJECT_PREFIX = b"zraft/object/"
"""With the name of a class beside the store, the key whose rights count for that class."""

KeysOfLease = Callable[[int], KeyOrder]


class ClassCall(NamedTuple):
    """A call to a class beside the store."""

    addressed: Addressed
    is_command: bool


class Needs(msgspec.Struct, frozen=True):
    """The rights that a request needs. A lease stands for all of its keys."""

    reads: Sequence[KeyRange] = ()
    writes: Sequence[KeyRange] = ()
    read_leases: Sequence[int] = ()
    written_leases: Sequence[int] = ()
    is_admin: bool = False
    read_from: bytes = b""  # the keys of `read_leases` before this one are not read


def needs_of(request: kv.Command | kv.Operation | kv.Query | ClassCall) -> Needs:  # a table
    """Return the rights that a decoded request needs."""
    match request:
        case kv.Get():
            return Needs(reads=[(request.key, None)])
        case kv.Put() | kv.Delete():
            return Needs(writes=[(request.key, None)])
        case kv.Range() | kv.Watch():
            return Needs(reads=[(request.start, request.end)])
        case kv.Set():
            key, leases = [(request.key, None)], [request.lease] if request.lease else []
            return Needs(reads=key if request.previous else (), writes=key, written_leases=leases)
        case kv.Txn():
            return _needs_of_txn(request)
        case kv.Cas() | kv.Incr():
            return Needs(reads=[(request.key, None)], writes=[(request.key, None)])
        case kv.DeleteRange() | kv.DeleteAll(previous=False):
            return Needs(writes=[(request.start, request.end)])
        case kv.Take() | kv.DeleteAll():
            keys = [(request.start, request.end)]
            return Needs(reads=keys, writes=keys)
        case kv.Grant() | kv.LevelQuery() | kv.TimeQuery():
            return Needs()
        case kv.Renew():
            return Needs(written_leases=request.leases)
        case kv.Revoke():
            return Needs(written_leases=[request.lease])
        case kv.LeaseQuery():
            return Needs(read_leases=[request.lease], read_from=request.start)
        case kv.ListLeases():
            return Needs(reads=[ALL_KEYS])
        case kv.Compact() | kv.Raise():
            return Needs(writes=[ALL_KEYS])
        case ClassCall((name, _, fence), is_command):
            key = [(OBJECT_PREFIX + name.encode(), None)]
            fences = [(fence.key, None)] if fence.key else []
            return Needs(reads=fences, writes=key) if is_command else Needs(reads=key)
        case _:
            return Needs(is_admin=True)


def _needs_of_txn(txn: kv.Txn) -> Needs:
    reads = [(compare.key, compare.end) for compare in txn.compares]
    writes: list[KeyRange] = []
    leases: list[int] = []
    for part in map(needs_of, (*txn.then, *txn.otherwise)):
        if part.is_admin or part.read_leases:
            return Needs(is_admin=True)
        reads += part.reads
        writes += part.writes
        leases += part.written_leases
    return Needs(reads=reads, writes=writes, written_leases=leases)


def permits(rights: Rights, needs: Needs, keys_of: KeysOfLease | None = None) -> bool:
    """Return whether rights suffice. Without `keys_of`, a lease may have any key."""
    if rights.is_admin or needs.is_admin:
        return rights.is_admin
    for start, end in needs.reads:
        if not rights.readable.covers(start, end):
            return False
    for start, end in needs.writes:
        if not rights.writable.covers(start, end):
            return False
    read, written = needs.read_leases, needs.written_leases
    if read and not _covers_leases(rights.readable, read, keys_of, needs.read_from):
        return False
    return not written or _covers_leases(rights.writable, written, keys_of)


def _covers_leases(
    keys: KeySet, leases: Sequence[int], keys_of: KeysOfLease | None, start: bytes = b""
) -> bool:
    if keys_of is None:
        return keys.covers(*ALL_KEYS)
    return all(keys.covers_sorted(keys_of(lease), start) for lease in set(leases))
