"""Planted bugs in the key-value store: watches, leases, transactions and locks.

All nodes have the same bug, so comparing their states finds none of them. Only the store checker
does, or the last phase of a simulation (`zraft.testing.sim.checks.store`).
`zraft.testing.planted_bugs.catalog` names them.
"""

from collections.abc import Iterable, Sequence
from heapq import heappop, heappush

from zraft.client.engine.pending import Subscription
from zraft.client.recipes.wait_queue import Participant, in_order
from zraft.core.roles import _last_log_time_ms
from zraft.core.state import RaftState
from zraft.machine.base import CommandError, Steps
from zraft.machine.kv import watch as kv_watch
from zraft.machine.kv.commands import Set, Watch
from zraft.machine.kv.history import History
from zraft.machine.kv.keyspace import Keyspace
from zraft.machine.kv.leases import LeaseKind, Leases
from zraft.machine.kv.quota import Write
from zraft.machine.kv.results import FULL, KeyValue
from zraft.machine.kv.store import KV
from zraft.machine.kv.txn import Fields, check_set, do_set
from zraft.node.server.user_code.early_renewals import EarlyRenewals
from zraft.node.server.writes.lessor import Lessor
from zraft.protocol.client import KeptAlive

# Watches

_watch, _news = KV.watch, KV.changes


def watch_from_now(self: KV, query: bytes) -> Watch:
    """Ignore the revision at which the watcher wants to resume."""
    watch = _watch(self, query)
    return watch._replace(after=max(watch.after, self.revision))


def repeat_last_revision(self: KV, watch: Watch) -> bytes | None:
    """Deliver the watcher's last revision again."""
    if _news(self, watch) is None:
        return None
    earlier = watch._replace(after=max(_oldest(self), watch.after - 1))
    last, found = (
        kv_watch.changes_after(self._keys, one, self.revision) for one in (earlier, watch)
    )
    again = [event for event in last.events if event[3] == watch.after]
    return self._encoded(found._replace(events=again + found.events))


def skip_compacted(self: KV, watch: Watch) -> bytes | None:
    """Resume at the oldest retained revision without reporting the compaction."""
    return _news(self, watch._replace(after=max(_oldest(self), watch.after)))


def one_event_per_revision(self: KV, watch: Watch) -> bytes | None:
    """Drop events whose revision was seen already, as if they were duplicates."""
    if _news(self, watch) is None:
        return None
    found = kv_watch.changes_after(self._keys, watch, self.revision)
    by_revision = {event[3]: event for event in found.events}
    return self._encoded(found._replace(events=[*by_revision.values()]))


def trust_any_progress(kept: KeptAlive, wire_id: int, subscription: Subscription) -> bool:
    """Take the progress of a keep-alive without comparing how many replies were sent."""
    return wire_id in kept.current


def _oldest(store: KV) -> int:
    history = store._keys.history
    return 0 if history is None else history.first(0) - 1


# Leases


def log_time_of_a_fast_clock(st: RaftState) -> int:
    """Start a term as a leader would whose wall clock is two seconds ahead."""
    return _last_log_time_ms(st) + 2_000


def renew_nothing(self: Leases, lease_ids: Iterable[int], log_time_ms: int) -> list[int]:
    """Acknowledge renewals without extending the leases."""
    return [lease_id for lease_id in lease_ids if lease_id not in self]


def await_index_of_any_term(self: Lessor) -> bool:
    """Wait for the index of the last expiry, although another leader may have cut it off."""
    return self._proposed.index > self._replica.applied.index


_add_lease, _next_end_ms = Leases.add, Leases.next_expiry_ms


def add_with_timer(self: Leases, lease_id: int, ttl_ms: int, ends_ms: int, kind: LeaseKind) -> None:
    """Put each lease into a heap of timers, on every node."""
    _add_lease(self, lease_id, ttl_ms, ends_ms, kind)
    heappush(vars(self).setdefault("timers", []), (ends_ms, lease_id))


def pop_timers_when_asked(self: Leases) -> int:
    """Drop the timers of ended leases only in this call, which only a leader makes."""
    timers = vars(self).get("timers", [])
    while timers and timers[0][1] not in self:
        heappop(timers)
    return _next_end_ms(self)


def keep_vacated(self: Keyspace) -> Steps[None]:
    """Leave the lease of a ttl behind when its key is put again."""
    self.vacated.clear()
    yield from ()


# The quota


def refuse_before_trimming(keys: Keyspace, history: History, writes: Sequence[Write]) -> None:
    """Count the history against the quota, and never compact it for a write."""
    raise CommandError(FULL)


# Transactions


def check_and_set(keys: Keyspace, part: Set, revision: int) -> Fields | None:
    """Validate a put only when it executes, after the earlier steps have been applied."""
    check_set(keys, part)
    return do_set(keys, part, revision)


# Locks


def in_order_of_names(items: Iterable[KeyValue]) -> list[Participant]:
    """Order waiters by key instead of by arrival."""
    return sorted(in_order(items))


def tokens_from_queue_length(items: Iterable[KeyValue]) -> list[Participant]:
    """Derive tokens from the wait queue's length, so that they decrease when it shrinks."""
    waiters = in_order(items)
    return [waiter._replace(token=len(waiters) + at) for at, waiter in enumerate(waiters)]


# Renewals that a leader answers before it has applied them

_renew = EarlyRenewals._renew


def renew_at_any_time(
    self: EarlyRenewals, leases: Iterable[int], _log_time_ms: int
) -> dict[int, int]:
    """Take every lease in the table for alive, because no entry has removed it yet."""
    return _renew(self, leases, 0)
