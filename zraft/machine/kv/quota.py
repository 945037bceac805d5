"""The store's quota, `max_bytes`, from level 5 on.

Keys and leases count against the quota. The history only uses the room that they leave, and its
oldest revisions are compacted before any write is refused. So deleting keys or revoking leases is
always enough to make a full store take writes again.

Leases from below level 5 do not count. There, each put with a ttl left the key's former lease
behind, and those cannot be told from leases that a client still needs. They expire as before.

A full store still accepts commands that do not make it larger. It also has a small reserve for
leases that were granted with `reserve`, and for their keys: a worker has to claim a job before it
can delete it.
"""

from collections.abc import Sequence
from itertools import islice

from zraft.machine.base import CommandError
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import Delete, Grant, Incr, Put, Set, Step
from zraft.machine.kv.history import History
from zraft.machine.kv.keyspace import KEY_BYTES, Keyspace
from zraft.machine.kv.leases import LEASE_BYTES, LeaseKind

MAX_RESERVED_LEASES = 4096
MAX_RESERVED_BYTES = 16 << 10  # of the keys of one such lease
HISTORY_SHARE = 64  # a store that does not grow keeps max_bytes / this of history, even if full

Write = Step | Grant | Incr
"""A part of a command that may change the size of the store."""


def lease_bytes(keys: Keyspace) -> int:
    """Return the bytes that the leases count against the quota."""
    return (keys.leases.count - keys.leases.counts[LeaseKind.UNKNOWN]) * LEASE_BYTES


def make_room(keys: Keyspace, history: History, writes: Sequence[Write]) -> None:
    """Compact the history as far as a command needs it.

    Raises:
        CommandError: keys and leases fill the store, and the command would add to them.
    """
    room_bytes = history.max_bytes - keys.size_bytes - lease_bytes(keys)
    deleted = {write.key for write in writes if isinstance(write, Delete)}
    added_bytes = sum(_growth(keys, write) for write in _outside_reserve(keys, writes))
    if added_bytes <= sum(key_bytes(keys, key) for key in deleted):
        # Without any history, each such write would end all watches with Compacted.
        room_bytes = max(room_bytes, history.max_bytes // HISTORY_SHARE)
    elif room_bytes <= 0:
        raise CommandError(refusals.full(keys.size_bytes, lease_bytes(keys), history.max_bytes))
    if history.size_bytes >= room_bytes:
        history.trim(room_bytes * 7 // 8)  # more than needed: a trim copies up to a block


def _outside_reserve(keys: Keyspace, writes: Sequence[Write]) -> list[Write]:
    """Return the writes that the reserve does not cover."""
    rest: list[Write] = []
    used: dict[int, int] = {}  # bytes, by reserved lease
    for write in writes:
        match write:
            case Grant(reserve=True):
                if keys.leases.counts[LeaseKind.RESERVED] < MAX_RESERVED_LEASES:
                    continue
            case Set(lease=int(lease_id), ttl_ms=0) if _is_reserved(keys, lease_id):
                if lease_id not in used:
                    used[lease_id] = _leased_bytes(keys, lease_id)
                used[lease_id] += max(0, _growth(keys, write))
                if used[lease_id] <= MAX_RESERVED_BYTES:
                    continue
        rest.append(write)
    return rest


def _is_reserved(keys: Keyspace, lease_id: int) -> bool:
    lease = keys.leases.get(lease_id)
    return lease is not None and lease.kind is LeaseKind.RESERVED


def _leased_bytes(keys: Keyspace, lease_id: int) -> int:
    """Return the size of a lease's keys, but stop counting beyond its part of the reserve."""
    first = islice(keys.leases[lease_id].keys, MAX_RESERVED_BYTES // KEY_BYTES + 1)
    return sum(key_bytes(keys, key) for key in first)


def _growth(keys: Keyspace, write: Write) -> int:
    """Return how many bytes a write adds to keys and leases. Deletes add none."""
    match write:
        case Put(key, value):
            return len(key) + len(value) + KEY_BYTES - key_bytes(keys, key)
        case Set(key, value):
            growth = 0 if value is None else _growth(keys, Put(key, value))
            adds_lease = write.ttl_ms and not _has_own_lease(keys, key)
            return growth + (LEASE_BYTES if adds_lease else 0)
        case Incr(key):  # a counter has at most 20 bytes, however often it grows
            return 0 if key in keys.items else len(key) + KEY_BYTES
        case Grant():
            return LEASE_BYTES
        case _:
            return 0


def key_bytes(keys: Keyspace, key: bytes) -> int:
    """Return the bytes that a key counts against the quota; 0 if it does not exist."""
    item = keys.items.get(key)
    return 0 if item is None else len(key) + len(item[0]) + KEY_BYTES


def _has_own_lease(keys: Keyspace, key: bytes) -> bool:
    """Return whether a key has a per-key lease, which is removed when the key leaves it."""
    item = keys.items.get(key)
    lease = None if item is None else keys.leases.get(item[4])
    return lease is not None and lease.kind is LeaseKind.OF_KEY and len(lease.keys) == 1
