"""The time for which the most expensive requests block a store with 1,000,000 keys.

    python -m scripts.benchmarks.steps

It prints the processor time of each kind of request, and fails if a median is above 20 ms. Of a
command that a node applies in steps, the longest step counts.
"""

import gc
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from itertools import pairwise
from statistics import median

from tests.support.kv_store import Store
from zraft.machine.base import Ctx
from zraft.machine.kv import commands as codec
from zraft.machine.kv.commands import Compare, DeleteRange, Range, RangeFlag, Relation, Target, Txn
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.leases import LeaseKind
from zraft.machine.kv.store import MAX_EXPIRED

KEYS = 1_000_000
LEASES = 100_000
DELETED_KEYS = 2_000
LIMIT_MS = 20
ROUNDS = 5
HOUR_MS = 3_600_000


def key(number: int) -> bytes:
    return b"key/%07d" % number


def delete_from(number: int) -> DeleteRange:
    """Return a bounded delete. An open one would leave no keys for the other requests."""
    return DeleteRange(key(number), key(number + DELETED_KEYS))


def filled() -> Store:
    """Return a store in which the first keys have a lease each, and a few leases have many."""
    store = Store()
    keys = store.kv._keys
    history, keys.history = keys.history, None  # as if all this had been compacted
    for lease in range(1, LEASES + ROUNDS + 1):
        keys.leases.add(lease, HOUR_MS, HOUR_MS, LeaseKind.GRANTED)
    for number in range(KEYS):
        scattered = LEASES + 1 + number % 100 if number % 100 < ROUNDS else 0
        keys.put(key(number), b"value", 1, number + 1 if number < LEASES else scattered)
    keys.history = history
    store.apply(codec.encode_bounds(Bounds(age_ms=100 * HOUR_MS)))
    for number in range(LEASES + 50, 3 * LEASES, 100):
        store.txn(Txn([], [DeleteRange(key(number), key(number + 40))], []))
    return store


def measure(store: Store) -> dict[str, list[float]]:
    """Return the milliseconds that each kind of request took."""
    times: dict[str, list[float]] = defaultdict(list)

    def timed(name: str, run: Callable[[bytes], object], body: bytes) -> None:
        began = time.thread_time()
        run(body)
        times[name].append((time.thread_time() - began) * 1000)

    def applied(name: str, command: bytes, log_time_ms: int = 0) -> None:
        store.index += 1
        ctx = Ctx(store.index, 1, log_time_ms or store.index * 10)
        ends = [time.thread_time()]
        ends += [time.thread_time() for _ in store.kv.apply_in_steps(ctx, command)]
        ends.append(time.thread_time())
        times[name].append(max(end - began for began, end in pairwise(ends)) * 1000)

    def txn(name: str, *steps: codec.Operation) -> None:
        applied(name, codec.encode_txn(Txn([], steps, [])))

    count = Range(b"", b"", 0, RangeFlag.COUNT_ONLY)
    for turn in range(ROUNDS):
        at, before = 500_000 + turn * 90_000, store.kv.revision
        timed("count all keys", store.query, codec.encode_range(count))
        txn("500 counts", *[Txn([], [count] * 125, [])] * 4)
        txn("128 pages", *[Range(key(at + 500 * n), b"") for n in range(128)])
        end = key(at + codec.MAX_COMPARED_KEYS)
        compare = Compare(Target.LEASE, Relation.GREATER, key(at), 0, end)
        applied("compare a range", codec.encode_txn(Txn([compare], [], [])))
        txn("delete a range", delete_from(at))
        txn("delete a range of leased keys", delete_from(LEASES // 2 + turn * DELETED_KEYS))
        steps: list[codec.Operation] = [Range(key(at + 30_000 + n * 1000), b"") for n in range(3)]
        steps.append(delete_from(at + 40_000))
        end = key(at + 20_000 + codec.MAX_COMPARED_KEYS)
        compare = Compare(Target.VERSION, Relation.EQUAL, key(at + 20_000), 1, end)
        applied("compare, read and delete", codec.encode_txn(Txn([compare], steps, [])))
        txn("take 128 ranges", *[codec.Take(key(at), b"")] * 128)
        applied("revoke scattered keys", codec.encode_revoke(LEASES + 1 + turn))
        leases = range(LEASES - codec.MAX_RENEWED, LEASES)
        applied("renew leases", codec.encode_renew([*leases]))
        over = codec.encode_expire([*store.kv._keys.leases.expired(HOUR_MS, MAX_EXPIRED)])
        applied("expire leases", over, HOUR_MS)
        timed("count at an old revision", store.query, codec.encode_range(count, before))
        timed("watch", store.query, codec.encode_watch(codec.Watch(b"", b"", before)))
        timed("begin a snapshot", lambda _: store.kv.snapshot(), b"")
    for back in range(ROUNDS, 0, -1):
        applied("compact", codec.encode_compact(store.kv.revision - 4 * back + 1))
    return times


def main() -> int:
    gc.disable()  # a node never lets it visit the whole store
    times = measure(filled())
    for name, taken in times.items():
        sys.stdout.write(f"{name:32}median {median(taken):5.1f} ms, longest {max(taken):5.1f} ms\n")
    return int(max(map(median, times.values())) > LIMIT_MS)


if __name__ == "__main__":
    sys.exit(main())
