"""Leases of the key-value store: keys that end together, unless somebody renews them.

Time is log time. A lease is over once an entry is applied whose log time is `ttl_ms` or more after
that of the entry that granted or last renewed it. From then on nobody can renew it, but its keys
stay until an entry ends it: the leader writes one as soon as its own clock says so. So a lease
never ends early, whichever node leads, and time in which nobody led does not count.
"""

from __future__ import annotations

import heapq
import weakref
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from zraft.machine.key_order import KeyOrder

LEASE_BYTES = 400  # roughly what a lease costs
PARTS = 509  # a prime, because ids may come in any stride
NEVER_MS = 1 << 62

_MASK = (1 << 64) - 1
_ODD = 0x9E3779B97F4A7C15  # 2^64 / golden ratio: spreads small numbers over 64 bits


@dataclass(slots=True, eq=False)
class Lease:
    """One lease. `ends_ms` is log time."""

    ttl_ms: int
    ends_ms: int
    keys: KeyOrder = field(default_factory=KeyOrder)


Row = tuple[int, int, int]
"""A lease in a snapshot: id, ttl_ms, ends_ms."""


class FrozenLeases:
    """The leases as they were at one moment. Each one hands over its row before it changes."""

    def __init__(self, parts: dict[int, dict[int, Lease]]) -> None:
        self._parts = parts
        self._kept: dict[int, dict[int, Row | None]] = defaultdict(dict)

    def keep(self, lease_id: int, lease: Lease | None) -> None:
        """Remember what a lease was, or that it did not exist, unless it has changed before."""
        row = None if lease is None else (lease_id, lease.ttl_ms, lease.ends_ms)
        self._kept[lease_id % PARTS].setdefault(lease_id, row)

    def __iter__(self) -> Iterator[Row]:
        for number in sorted(self._parts):
            part = self._parts[number]
            rows = {one: (one, lease.ttl_ms, lease.ends_ms) for one, lease in part.items()}
            yield from sorted(filter(None, (rows | self._kept[number]).values()))


class Leases:
    """The leases by id. Each key may have its own, so no step may visit or move them all."""

    def __init__(self) -> None:
        self.count = 0
        self.digest = 0
        self._ends: list[tuple[int, int]] = []  # a heap of (when, id); renewed ones end later
        self._parts: dict[int, dict[int, Lease]] = defaultdict(dict)
        self._views: list[weakref.ref[FrozenLeases]] = []

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._parts[lease_id % PARTS]

    def __getitem__(self, lease_id: int) -> Lease:
        return self._parts[lease_id % PARTS][lease_id]

    def get(self, lease_id: int) -> Lease | None:
        """Return a lease, or None."""
        return self._parts[lease_id % PARTS].get(lease_id)

    def pieces(self) -> list[dict[int, Lease]]:
        """Return the containers, so that you can free them one by one."""
        return [*self._parts.values()]

    def freeze(self) -> FrozenLeases:
        """Return the leases as they are now, whatever happens while you read them."""
        view = FrozenLeases(self._parts)
        self._views.append(weakref.ref(view, self._views.remove))
        return view

    def _keep(self, lease_id: int, lease: Lease | None) -> None:
        for reference in self._views:
            if (view := reference()) is not None:
                view.keep(lease_id, lease)

    def add(self, lease_id: int, ttl_ms: int, ends_ms: int) -> None:
        """Add a lease that does not exist."""
        self._keep(lease_id, None)
        self._parts[lease_id % PARTS][lease_id] = Lease(ttl_ms, ends_ms)
        self.count += 1
        self._mix(lease_id, ends_ms + 1)
        heapq.heappush(self._ends, (ends_ms, lease_id))

    def renew(self, lease_ids: Iterable[int], log_time_ms: int) -> list[int]:
        """Let leases last for their whole time again; return those that are over."""
        over = []
        for lease_id in lease_ids:
            lease = self.get(lease_id)
            if lease is None or lease.ends_ms <= log_time_ms:
                over.append(lease_id)
            else:
                if self._views:
                    self._keep(lease_id, lease)
                ends_ms = log_time_ms + lease.ttl_ms
                self._mix(lease_id, ends_ms - lease.ends_ms)
                lease.ends_ms = ends_ms
        return over

    def remove(self, lease_id: int) -> None:
        """Remove a lease without keys."""
        lease = self._parts[lease_id % PARTS].pop(lease_id)
        self._keep(lease_id, lease)
        self.count -= 1
        self._mix(lease_id, -lease.ends_ms - 1)

    def _mix(self, lease_id: int, change: int) -> None:
        self.digest = (self.digest + (lease_id * _ODD & _MASK) * change) & _MASK

    # For the leader, which knows the time before it is in the log

    def next_end_ms(self) -> int:
        """Return when the next lease is over."""
        ends = self._ends
        while ends:
            when_ms, lease_id = ends[0]
            lease = self.get(lease_id)
            if lease is None:
                heapq.heappop(ends)
            elif lease.ends_ms > when_ms:
                heapq.heapreplace(ends, (lease.ends_ms, lease_id))
            else:
                return when_ms
        return NEVER_MS

    def over(self, log_time_ms: int, most: int) -> Iterator[int]:
        """Yield the leases that are over, those that ended first, at most so many."""
        found: list[tuple[int, int]] = []
        while len(found) < most and self.next_end_ms() <= log_time_ms:
            found.append(heapq.heappop(self._ends))
        for one in found:  # they are still there until an entry ends them
            heapq.heappush(self._ends, one)
            yield one[1]
