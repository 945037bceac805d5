"""The lease table. The keys of a lease are deleted together unless the lease is kept alive.

Time is log time. A lease expires once an entry is applied whose log time is `ttl_ms` or more after
that of the entry that granted or last renewed it. It can then no longer be renewed, but its keys
stay until an `Expire` entry removes it; the leader proposes one as soon as its own log time reaches
the deadline. So a lease never expires early, whichever node leads, and time without a leader does
not count.
"""

import weakref
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import islice
from struct import Struct
from typing import Protocol, runtime_checkable

from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.key_order import KeyOrder

LEASE_BYTES = 400  # roughly what a lease costs
PARTS = 509  # a prime, because ids may come in any stride
NEVER_MS = 1 << 62

_DEADLINE = Struct(">QQ")  # ends_ms and id, as bytes that sort by time


@runtime_checkable
class LeaseStore(Protocol):
    """What the leader needs from the store to expire leases and to batch their renewals."""

    @property
    def awaits_advance(self) -> bool:
        """Whether the store was just restored, and the leader must propose `Advance` first."""
        ...

    def maintenance_command(self, log_time_ms: int, bounds: Bounds) -> bytes | None:
        """Return the command that sets the configured `bounds` or expires leases, if one is due."""
        ...

    def further_expiries(self, log_time_ms: int, most: int) -> list[bytes]:
        """Return commands for up to `most` due leases that `maintenance_command` left out."""
        ...

    def next_expiry_ms(self) -> int:
        """Return the log time at which the next lease expires; NEVER_MS if there is none."""
        ...

    def is_renewal(self, command: bytes) -> bool:
        """Return whether a command is a valid renewal of one lease."""
        ...

    def merge_renewals(self, commands: list[bytes]) -> bytes:
        """Return one command that renews the leases of all these, and whose result answers all."""
        ...


class LeaseKind(IntEnum):
    """How a lease was created. The numbers are stored in snapshots."""

    UNKNOWN = 0  # below level 5, which did not record it
    GRANTED = 1
    OF_KEY = 2  # by a put with a ttl: it is removed with its last key
    RESERVED = 3  # granted, and may use the reserve of a full store (`quota`)


@dataclass(slots=True, eq=False)
class Lease:
    """One lease. `ends_ms` is log time."""

    ttl_ms: int
    ends_ms: int
    kind: LeaseKind
    keys: KeyOrder = field(default_factory=KeyOrder)


Row = tuple[int, ...]
"""A lease in a snapshot: id, ttl_ms, ends_ms, and its kind if that is known."""


def _row(lease_id: int, lease: Lease) -> Row:
    row = lease_id, lease.ttl_ms, lease.ends_ms
    return (*row, lease.kind) if lease.kind else row


def lease_hash(lease_id: int, ends_ms: int, kind: int) -> int:
    """Return what one lease adds to the 64-bit sum."""
    return (lease_id * MULTIPLIER & MASK) * (ends_ms + 1 + kind * MULTIPLIER)


class FrozenLeases:
    """A copy-on-write view of the leases, for a snapshot."""

    def __init__(self, parts: list[dict[int, Lease]]) -> None:
        self._parts = parts
        self._kept: dict[int, dict[int, Row | None]] = defaultdict(dict)

    def keep(self, lease_id: int, lease: Lease | None) -> None:
        """Save a lease before its first change; None if it does not exist yet."""
        row = None if lease is None else _row(lease_id, lease)
        self._kept[lease_id % PARTS].setdefault(lease_id, row)

    def __iter__(self) -> Iterator[Row]:
        for number, part in enumerate(self._parts):
            if part or number in self._kept:
                rows = {one: _row(one, lease) for one, lease in part.items()}
                yield from sorted(filter(None, (rows | self._kept[number]).values()))


class Leases:
    """The leases by id and by deadline.

    Each key may have its own, so no operation may visit or move all leases. Every replica keeps the
    deadlines exact as it applies entries: a follower holds nothing for a lease that is gone, and
    a new leader has nothing to catch up on.
    """

    def __init__(self) -> None:
        self.count = 0
        self.counts = dict.fromkeys(LeaseKind, 0)
        """The number of leases of each kind."""
        self.digest = 0
        self._deadlines = KeyOrder()
        self._parts: list[dict[int, Lease]] = [{} for _ in range(PARTS)]
        self._views: list[weakref.ref[FrozenLeases]] = []

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._parts[lease_id % PARTS]

    def __getitem__(self, lease_id: int) -> Lease:
        return self._parts[lease_id % PARTS][lease_id]

    def get(self, lease_id: int) -> Lease | None:
        """Return a lease, or None."""
        return self._parts[lease_id % PARTS].get(lease_id)

    def after(self, lease_id: int) -> Iterator[int]:
        """Yield the ids that follow one (0: all), in a fixed order that is not that of the ids."""
        first = lease_id % PARTS
        yield from sorted(one for one in self._parts[first] if one > lease_id)
        for part in self._parts[first + 1 :]:
            yield from sorted(part)

    def pieces(self) -> list[object]:
        """Return the containers, so that you can free them one by one."""
        return [*self._parts, *self._deadlines.pieces()]

    def freeze(self) -> FrozenLeases:
        """Return a view of the current leases. Later changes do not affect it."""
        view = FrozenLeases(self._parts)
        self._views.append(weakref.ref(view, self._views.remove))
        return view

    def _keep(self, lease_id: int, lease: Lease | None) -> None:
        for reference in self._views:
            if (view := reference()) is not None:
                view.keep(lease_id, lease)

    def add(self, lease_id: int, ttl_ms: int, ends_ms: int, kind: LeaseKind) -> None:
        """Add a lease that does not exist."""
        self._keep(lease_id, None)
        self._parts[lease_id % PARTS][lease_id] = Lease(ttl_ms, ends_ms, kind)
        self.tally(lease_id, ends_ms, kind, 1)
        self._deadlines.add(_DEADLINE.pack(ends_ms, lease_id))

    def tally(self, lease_id: int, ends_ms: int, kind: LeaseKind, sign: int) -> None:
        """Add a lease to the counts and the digest (1), or take it out of them (-1)."""
        self.count += sign
        self.counts[kind] += sign
        self.digest = (self.digest + sign * lease_hash(lease_id, ends_ms, kind)) & MASK

    def renew(self, lease_ids: Iterable[int], log_time_ms: int) -> list[int]:
        """Restart the TTL of leases; return those that have expired or do not exist."""
        expired = []
        for lease_id in lease_ids:
            lease = self.get(lease_id)
            if lease is None or lease.ends_ms <= log_time_ms:
                expired.append(lease_id)
            else:
                if self._views:
                    self._keep(lease_id, lease)
                ends_ms = log_time_ms + lease.ttl_ms
                self._mix(lease_id, ends_ms - lease.ends_ms)
                self._deadlines.remove(_DEADLINE.pack(lease.ends_ms, lease_id))
                self._deadlines.add(_DEADLINE.pack(ends_ms, lease_id))
                lease.ends_ms = ends_ms
        return expired

    def remove(self, lease_id: int) -> None:
        """Remove a lease without keys."""
        lease = self._parts[lease_id % PARTS].pop(lease_id)
        self._keep(lease_id, lease)
        self.tally(lease_id, lease.ends_ms, lease.kind, -1)
        self._deadlines.remove(_DEADLINE.pack(lease.ends_ms, lease_id))

    def _mix(self, lease_id: int, change: int) -> None:
        """Move a lease's deadline in the digest. `lease_hash` is linear in it."""
        self.digest = (self.digest + (lease_id * MULTIPLIER & MASK) * change) & MASK

    # For the leader, whose log time is ahead of the last entry's

    def next_expiry_ms(self) -> int:
        """Return the log time at which the next lease expires."""
        first = self._deadlines.first()
        return NEVER_MS if first is None else int(_DEADLINE.unpack(first)[0])

    def expired(self, log_time_ms: int, most: int) -> list[int]:
        """Return up to `most` expired leases, earliest deadline first."""
        due = self._deadlines.range(b"", _DEADLINE.pack(log_time_ms + 1, 0))
        return [_DEADLINE.unpack(deadline)[1] for deadline in islice(due, most)]
