"""The requests that the faults themselves send: they find holders, end leases and compact."""

import re
from collections.abc import Awaitable, Callable
from contextlib import suppress

from zraft.errors import Compacted, InvalidCommand
from zraft.faults.calls.call import LeasedKey
from zraft.machine.kv import commands, results
from zraft.protocol.client import Consistency

Ask = Callable[[bytes, Consistency], Awaitable[bytes]]
"""Sends a request that no fault touches, and returns the result; ZraftError if there is none."""

_JOB_KEY = re.compile(rb"zraft/queue/[^/]*/(claim|periodic|unique)/")


def is_timer(key: bytes, value: bytes | None) -> bool:
    """Return whether a leased key only measures a time for a work queue, such as a job's delay.

    No client holds such a key, so no pause can end its lease early, and no fault may.
    """
    kind = _JOB_KEY.match(key)
    return kind is not None and (kind[1] != b"claim" or value == b"delayed")


def queue_prefix(holder: LeasedKey) -> bytes | None:
    """Return the prefix of the wait queue that a key stands in; None if it stands alone.

    The locks of etcd and of zraft give each waiter a key that has the id of its lease.
    """
    if _JOB_KEY.match(holder.key):  # a job's id may hold those digits by chance
        return None
    for digits in (b"%x" % holder.lease, b"%d" % holder.lease):
        prefix, found, _ = holder.key.rpartition(digits)
        if found and (prefix := prefix.rstrip(b"0")):
            return prefix
    return None


def lock_prefixes(name: bytes) -> list[bytes]:
    """Return where the waiters for a lock or an election of this name may stand."""
    escaped = name.replace(b"%", b"%25").replace(b"/", b"%2F")
    own = [b"zraft/%s/%s/" % (kind, escaped) for kind in (b"lock", b"election")]
    return [*own, name.removesuffix(b"/") + b"/"]


class Store:
    """The store, as the faults use it. Each method may raise ZraftError."""

    def __init__(self, ask: Ask) -> None:
        self._ask = ask

    async def holder(self, key: bytes, *, is_prefix: bool = False) -> LeasedKey | None:
        """Return a key if it has a lease, or the oldest key with a lease under a prefix."""
        end = commands.prefix_end(key) if is_prefix else None
        query = commands.encode_range(commands.Range(key, end, 0, commands.RangeFlag.KEYS_ONLY))
        page = results.decode_range_result(await self._ask(query, Consistency.LINEARIZABLE))
        leased = [item for item in page.items if item.lease]
        oldest = min(leased, key=lambda item: item.create_revision, default=None)
        return None if oldest is None else LeasedKey(oldest.key, oldest.lease)

    async def current_holder(self, earlier: LeasedKey) -> LeasedKey | None:
        """Return the holder of the lock that this key holds, held or waits for."""
        prefix = queue_prefix(earlier)
        return await self.holder(prefix or earlier.key, is_prefix=prefix is not None)

    async def has_lease(self, lease: int) -> bool:
        """Return whether a lease exists."""
        answer = await self._ask(commands.encode_lease_query(lease), Consistency.LINEARIZABLE)
        return results.decode_lease_facts(answer).facts is not None

    async def revoke(self, lease: int) -> int:
        """End a lease, and delete its keys; return the revision."""
        answer = await self._ask(commands.encode_revoke(lease), Consistency.WRITE)
        return results.decode_revoke_result(answer).revision

    async def revision(self) -> int:
        """Return the current revision."""
        answer = await self._ask(commands.encode_get(b"\0"), Consistency.LINEARIZABLE)
        return results.decode_get_result(answer).revision

    async def skip_to(self, revision: int) -> None:
        """Raise the revision without changing a key."""
        await self._ask(commands.encode_raise(revision), Consistency.WRITE)

    async def compact(self, revision: int) -> None:
        """Drop the history before a revision that the store has reached."""
        with suppress(Compacted, InvalidCommand):  # another compaction came first
            await self._ask(commands.encode_compact(revision), Consistency.WRITE)
