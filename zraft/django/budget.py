"""Keeps a cache within its bytes, without a lock and without a process of its own.

The keys below django-cache/LOCATION/budget/:

    spent          a counter that only grows. A writer adds its bytes, and so gets a *credit*
    floor, limit   a write succeeds only if its credit lies between these two
    sweep          how far the sweep has come, and how many bytes it has kept; empty if none runs

A sweep first raises `floor` to `spent`. From then on, an entry either exists already, so that the
sweep counts it, or is paid with a credit above `floor`. So the sweep can end by setting `limit` to
`floor` plus the budget less what it has kept. A writer that dies only wastes its credit until then.

Writers take turns at the sweep, one page of keys each, while there is still room. So none waits for
a whole sweep, and any can continue it. The keys are in the order of their hashes, which makes each
page a fair sample of the cache: it is cut down to its share of the budget.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple, cast

from zraft.client.sync.kv import KvClient
from zraft.client.values.key_ranges import KeyRange
from zraft.client.values.transactions import Conditions
from zraft.django.entries import Name
from zraft.django.retries import attempts
from zraft.machine.kv.commands import Compare, Delete, Operation, Txn, key_after, prefix_end
from zraft.machine.kv.results import KeyValue, TxnResult

CREDIT_BYTES = 16 << 10  # taken at once, so that small writes rarely ask
# A sweep begins with a quarter of the budget left, and a page has at least 550 KB of entries. So
# with a step for each 128 KiB written, it ends before the room does.
STEP_BYTES = 128 << 10
MAX_OPERATIONS = 120  # of one transaction


class Credit(NamedTuple):
    """A range of the counter `spent`, which belongs to one process."""

    start: int
    end: int


def run_in_batches(kv: KvClient, operations: Sequence[Operation]) -> None:
    """Run any number of operations, in as many transactions as that takes."""
    for start in range(0, len(operations), MAX_OPERATIONS):
        kv.transact(Txn([], operations[start : start + MAX_OPERATIONS], []))


def victims_of(
    items: Sequence[KeyValue], now_ms: int, room_bytes: float, slack_bytes: int
) -> list[bytes]:
    """Return the keys to delete: the expired ones, and then by kind and age until the rest fits.

    Each kind may exceed the room by `slack_bytes` more than the kind before it. Otherwise a page
    that happens to be dense would lose a counter, while other pages keep large values.
    """
    ranked = []
    for item in items:
        name = Name.of(item.key)
        ranked.append((name.deadline_ms > now_ms, name.kind, item.mod_revision, name, item.key))
    kept_bytes, victims = sum(one[3].size_bytes for one in ranked), []
    for is_live, kind, _, name, key in sorted(ranked):
        if is_live and kept_bytes <= room_bytes + kind * slack_bytes:
            break
        kept_bytes -= name.size_bytes
        victims.append(key)
    return victims


def _padded(number: int) -> bytes:
    """Return digits that the store, which compares bytes, orders like the number."""
    return b"%020d" % number


class Budget:
    """The budget of one cache, as one process uses it. Its threads share this."""

    def __init__(
        self, kv: KvClient, root: bytes, entries: bytes, max_bytes: int, now_ms: Callable[[], int]
    ) -> None:
        self._kv, self._entries, self._max_bytes, self._now_ms = kv, entries, max_bytes, now_ms
        self._state = root + b"budget/"
        self._spent, self._sweep = self._state + b"spent", self._state + b"sweep"
        self._floor, self._limit = self._state + b"floor", self._state + b"limit"
        self._credits: list[Credit] = []

    def write(
        self, size_bytes: int, conditions: Sequence[Compare], operations: Sequence[Operation]
    ) -> bool:
        """Pay for a transaction, and run it. Return whether its conditions held."""
        credit = self._saved(size_bytes)
        if credit is None:
            credit = self._take(size_bytes)
            for _ in range(credit.end // STEP_BYTES - credit.start // STEP_BYTES):
                if not self._step():
                    break
        for _ in attempts():
            t = Conditions()
            t.check(t.value(self._floor) < _padded(credit.start + 1))
            t.check(t.value(self._limit) > _padded(credit.start + size_bytes - 1))
            t.then.operations.append(Txn(conditions, operations, []))
            t.otherwise.get(self._floor)
            result = self._kv.transact(t.txn)
            if result.succeeded:
                break
            self._credits.clear()
            floor = cast("KeyValue | None", result.responses[0])
            has_stepped = self._step()
            # A credit that is only above the limit becomes good at the end of the sweep.
            if not has_stepped or (floor and credit.start < int(floor.value)):
                credit = self._take(size_bytes)
        has_run = cast("TxnResult", result.responses[0]).succeeded
        rest = Credit(credit.start + (size_bytes if has_run else 0), credit.end)
        if rest.start < rest.end:
            self._credits.append(rest)
        return has_run

    def _saved(self, size_bytes: int) -> Credit | None:
        """Return the rest of an earlier credit, if that is enough."""
        with suppress(IndexError):  # `pop` is atomic, so no two threads get one credit
            credit = self._credits.pop()
            if credit.end - credit.start >= size_bytes:
                return credit
        return None

    def _take(self, size_bytes: int) -> Credit:
        size_bytes = max(size_bytes, CREDIT_BYTES)
        end = self._kv.incr(self._spent, size_bytes).value
        return Credit(end - size_bytes, end)

    def _step(self) -> bool:
        """Begin a sweep if one is due, or sweep its next page. Return whether there was work."""
        state = {item.key: item for item in self._kv.scan(self._state)}
        spent, floor, limit = (
            int(state[key].value) if key in state else 0
            for key in (self._spent, self._floor, self._limit)
        )
        sweep = state.get(self._sweep)
        t = Conditions()
        t.check(t.modified(self._sweep) == (sweep.mod_revision if sweep else 0))  # the first wins
        if sweep and sweep.value:
            kept, _, start = sweep.value.partition(b" ")
            kept_bytes, rest = self._sweep_page(start, int(kept))
            if rest is None:
                t.then.put(self._limit, _padded(floor + self._max_bytes - kept_bytes))
            t.then.put(self._sweep, b"" if rest is None else b"%d %s" % (kept_bytes, rest))
        # There is more room than the budget if MAX_BYTES was lowered.
        elif self._max_bytes // 4 < limit - spent <= self._max_bytes and floor <= spent:
            return False
        else:
            t.then.put(self._floor, _padded(spent))
            t.then.put(self._sweep, b"0 " + self._entries)
        self._kv.transact(t.txn)
        return True

    def _sweep_page(self, start: bytes, kept_bytes: int) -> tuple[int, bytes | None]:
        """Evict from one page. Return the bytes kept so far, and the next page's start if any."""
        page = next(self._kv.pages(KeyRange(start, prefix_end(self._entries)), keys_only=True))
        names = {item.key: Name.of(item.key) for item in page.items}
        share = max((name.position for name in names.values()), default=0) if page.more else 1
        room_bytes = share * self._max_bytes * 5 / 8 - kept_bytes
        victims = victims_of(page.items, self._now_ms(), room_bytes, self._max_bytes // 32)
        run_in_batches(self._kv, [Delete(key) for key in victims])
        kept_bytes += sum(names[key].size_bytes for key in names.keys() - victims)
        return kept_bytes, (page.rest or key_after(page.items[-1].key)) if page.more else None
