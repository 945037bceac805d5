"""The entries of one cache in the store: the requests that read and write them, and their clock."""

from collections.abc import Iterable, Sequence
from typing import cast

from zraft import clock
from zraft.client.recipes.job_order import QueueMemory
from zraft.client.sync.client import Client
from zraft.client.sync.queueing.cluster_time import known_time
from zraft.client.values.transactions import Conditions
from zraft.django.budget import Budget, run_in_batches
from zraft.django.entries import Name, first_key
from zraft.machine.kv.commands import (
    Compare,
    DeleteRange,
    Operation,
    Put,
    Range,
    Set,
    encode_range,
    key_after,
    prefix_end,
)
from zraft.machine.kv.results import KeyValue, decode_range_result

TIME_REUSE_MS = 10_000


class Space:
    """One cache, as one process uses it. Its threads share this."""

    def __init__(self, client: Client, name: str, max_bytes: int) -> None:
        self._client, self._kv = client, client.kv
        root = f"django-cache/{name}/".encode()
        self.entries = root + b"entries/"
        self._budget = Budget(client.kv, root, self.entries, max_bytes, self.now_ms)
        self._time = 0, 0  # how far the cluster's time is ahead of `clock`, and until when

    def now_ms(self) -> int:
        """Return the cluster's time. This host's time of day plays no part."""
        if clock.now_ms() >= self._time[1]:
            found = known_time(self._client, QueueMemory(), self._client.timeout)
            self._time = found.earliest_ms - found.read_ms, found.read_ms + TIME_REUSE_MS
        return clock.now_ms() + self._time[0]

    def read(self, slot: bytes) -> KeyValue | None:
        """Return the entry of a slot, even if it has expired."""
        return next(iter(next(self._kv.pages(slot, limit=1)).items), None)

    def read_many(self, slots: Sequence[bytes]) -> list[KeyValue | None]:
        """Return the entry of each slot, in one round trip."""
        queries = [encode_range(Range(slot, prefix_end(slot), 1)) for slot in slots]
        answers = self._client._read_together(queries)
        return [next(iter(decode_range_result(one.body).items), None) for one in answers]

    def write(self, entries: Sequence[Put], *conditions: Compare) -> bool:
        """Put entries, each in place of its slot's last one. Return whether the conditions held."""
        operations: list[Operation] = []
        for entry in entries:
            slot = entry.key[: entry.key.rindex(b"/") + 1]
            # Two ranges, because a transaction must not delete a key that it puts.
            before = DeleteRange(slot, entry.key)
            after = DeleteRange(key_after(entry.key), prefix_end(slot))
            operations += before, after, entry
        size_bytes = sum(Name.of(entry.key).size_bytes for entry in entries)
        return self._budget.write(size_bytes, conditions, operations)

    def replace(self, slot: bytes, old: KeyValue | None, new: Put) -> bool:
        """Put an entry, unless its slot has changed since `old` was read."""
        t = Conditions()
        return self.write([new], t.every(t.modified(slot)) == (old.mod_revision if old else 0))

    def add_one(self, item: KeyValue) -> int | None:
        """Add 1 to an integer. Return how much it has grown since it was read; None if it is gone.

        The entry is put again as it is, and its version counts. So rivals need no retry.
        """
        with self._kv.txn() as t:
            t.check(t.version(item.key) > 0)
            t.then.operations.append(Set(item.key, None))
            t.then.get(item.key)
        return cast("KeyValue", t.result.responses[1]).version - item.version if t.result else None

    def delete(self, slot: bytes) -> bool:
        """Empty a slot. Return whether it had an entry that had not expired."""
        live = first_key(slot, self.now_ms() + 1)
        with self._kv.txn() as t:
            t.then.operations += DeleteRange(slot, live), DeleteRange(live, prefix_end(slot))
        return bool(t.result.responses[1])

    def delete_prefixes(self, prefixes: Iterable[bytes]) -> None:
        """Empty slots, or with `entries` the whole cache."""
        run_in_batches(self._kv, [DeleteRange(one, prefix_end(one)) for one in prefixes])
