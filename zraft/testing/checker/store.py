"""The checker for store histories: transactions, watches, leases, locks and queues.

Every response carries the revision at which it was true, so the revisions give the order and no
search is needed. The checker replays the transactions in that order on a small model
(`store_model`), and reports violations of these rules:

    answer       a transaction's result differs from the model's at its revision
    two writers  two transactions changed the store at one revision
    no writer    a change is explained by neither a transaction nor a lease expiry
    twice        the change of one transaction appears at two revisions
    failed       a transaction definitely failed, but its change appears
    real time    a response is older than one that had arrived before its request was sent
    lease        the keys of a lease were deleted before its TTL had passed

Then it compares the watch events with the replayed changes (`watches`), and checks locks and queues
(`recipes`). The time is linear in the length of the history.

Other clients may use the store too, with other keys. The revision of a transaction with an unknown
outcome is known only from watch events. If no watcher covered all keys of the history at that time,
later revisions cannot be checked. So a history needs such a watcher from beginning to end.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate, groupby
from operator import attrgetter
from typing import Literal, NamedTuple

from zraft import clock
from zraft.testing.checker.recipes import check_locks, check_queue
from zraft.testing.checker.store_history import (
    Delete,
    Delivered,
    Enqueued,
    Item,
    Lease,
    Line,
    Locked,
    Put,
    Txn,
    WatchResponse,
)
from zraft.testing.checker.store_model import Items, changes_store, run, take
from zraft.testing.checker.violation import StoreViolation, spell
from zraft.testing.checker.watches import check_watches

NEVER_NS = 1 << 62
MAX_VIOLATIONS = 20
EMPTY = 1  # the revision of an empty store
ROUNDING_NS = 2_000_000  # nodes read their clocks in whole milliseconds


@dataclass(slots=True)
class StoreResult:
    """The verdict on a history of the store.

    `unexplained` has the first revision of each range whose changes are unknown.
    """

    verdict: Literal["consistent", "inconsistent", "undecided"]
    transactions: int
    heard: int  # watch responses
    revisions: int
    complaints: list[StoreViolation] = field(default_factory=list)
    unexplained: list[int] = field(default_factory=list)
    elapsed_ms: int = 0
    holds: int = 0  # of locks
    deliveries: int = 0  # of jobs


def check_store(
    lines: Iterable[Line], *, clock_error: float = 0.0, clock_faults: bool = False
) -> StoreResult:
    """Check a store history.

    Args:
        lines: in any order.
        clock_error: the fraction by which a node's clock may be fast, expiring leases early.
        clock_faults: the nodes' clocks may do anything, so a lease may end at any time. Locks and
            jobs are then judged by their tokens alone.
    """
    began_ms = clock.monotonic_ms()
    lines = [*lines]
    checker = _Checker(lines, 1.0 if clock_faults else clock_error)
    checker.replay()
    checker.check_times()
    complaints = checker.complaints + check_watches(checker.heard, checker.changes)
    if checker.unexplained:
        complaints = [one for one in complaints if _is_certain(one, checker.unexplained[0])]
    holds = [line for line in lines if isinstance(line, Locked)]
    deliveries = [line for line in lines if isinstance(line, Delivered)]
    complaints += check_locks(holds, by_tokens=clock_faults)
    puts = [line for line in lines if isinstance(line, Enqueued)]
    complaints += check_queue(puts, deliveries, by_tokens=clock_faults)
    verdict: Literal["consistent", "inconsistent", "undecided"] = "consistent"
    if complaints:
        verdict = "inconsistent"
    elif checker.unexplained:
        verdict = "undecided"
    return StoreResult(
        verdict,
        len(checker.txns),
        len(checker.heard),
        checker.last - EMPTY,
        complaints[:MAX_VIOLATIONS],
        checker.unexplained,
        clock.monotonic_ms() - began_ms,
        holds=len(holds),
        deliveries=len(deliveries),
    )


def _is_certain(complaint: StoreViolation, unexplained: int) -> bool:
    """Return whether a violation holds regardless of the changes from `unexplained` on."""
    return complaint.revision < unexplained or complaint.rule in {"two writers", "real time"}


class _Observation(NamedTuple):
    """A revision that a request observed between `invoke_ns` and `return_ns`."""

    revision: int
    is_whole: bool  # False: the write that created this revision
    invoke_ns: int
    return_ns: int
    process: str


class _Checker:
    """Replays one store history on the model and collects the violations."""

    def __init__(self, lines: list[Line], clock_error: float) -> None:
        self.txns = [line for line in lines if isinstance(line, Txn)]
        self.heard = [line for line in lines if isinstance(line, WatchResponse)]
        self.complaints: list[StoreViolation] = []
        self.unexplained: list[int] = []
        self.changes: dict[int, Items] = {}
        """What each revision changed."""
        self._writers: dict[int, Txn] = {}
        self._readers: dict[int, list[Txn]] = {}
        self._events: dict[int, Items] = {}  # the watch events of each revision
        self._by_value: dict[str, Txn] = {}  # transactions without a successful response
        self._lease_ends_ns: dict[int, int] = {}
        self._ended: dict[int, int] = {}  # leases whose keys are gone, by revision
        for txn in self.txns:
            self._index(txn)
        for answer in self.heard:
            for item in answer.events:
                self._events.setdefault(item.modified, {}).setdefault(item.key, item)
        for line in lines:
            if isinstance(line, Lease) and line.status == "ok":
                ends_ns = line.invoke_ns + int(line.ttl_ms * 1_000_000 * (1 - clock_error))
                known_ns = self._lease_ends_ns.get(line.lease, 0)
                self._lease_ends_ns[line.lease] = max(known_ns, ends_ns)
        self._known = sorted({EMPTY, *self._writers, *self._readers, *self._events})
        self.last = self._known[-1]
        self._watched = self._watched_ranges()

    def _index(self, txn: Txn) -> None:
        if txn.status != "ok":
            for step in (*txn.then, *txn.otherwise):
                if isinstance(step, Put):
                    self._by_value[step.value] = txn
            return
        branch = txn.then if txn.succeeded else txn.otherwise
        if not changes_store(branch, txn.answers):
            self._readers.setdefault(txn.at or txn.revision, []).append(txn)
            return
        other = self._writers.setdefault(txn.revision, txn)
        if other is not txn:
            why = f"{other.process} and {txn.process} both changed the store"
            self._report("two writers", txn.revision, txn.return_ns, why)

    def _report(self, rule: str, revision: int, at_ns: int | None, why: str) -> None:
        self.complaints.append(StoreViolation(rule, revision, at_ns or 0, why))

    def _first_received_ns(self, revision: int) -> int:
        """Return when a watcher first received a revision."""
        times_ns = (one.return_ns for one in self.heard if one.after < revision <= one.through)
        return min(times_ns, default=0)

    def _watched_ranges(self) -> list[tuple[int, int]]:
        """Return the revision ranges that are covered by a watcher of all written keys."""
        steps = (step for txn in self.txns for step in (*txn.then, *txn.otherwise))
        keys = {step.key for step in steps if isinstance(step, Put | Delete)}
        prefixes = {one.prefix for one in self.heard}
        whole = {prefix for prefix in prefixes if all(key.startswith(prefix) for key in keys)}
        found: list[tuple[int, int]] = []
        for one in sorted(self.heard, key=attrgetter("after")):
            if one.prefix not in whole:
                continue
            if found and one.after <= found[-1][1]:
                found[-1] = found[-1][0], max(found[-1][1], one.through)
            else:
                found.append((one.after, one.through))
        return found

    def _check_gap(self, after: int, through: int) -> None:
        """Mark revisions without a known writer as unexplained, unless a watcher covered them."""
        position = bisect_right(self._watched, (after, NEVER_NS)) - 1
        if after < through and (position < 0 or self._watched[position][1] < through):
            self.unexplained.append(after + 1)

    # The replay

    def replay(self) -> None:
        """Replay the revisions in order."""
        items: Items = {}
        found: dict[int, int] = {}  # transactions without an answer, and where they happened
        explained = EMPTY
        for revision in self._known:
            writer, reported = self._writers.get(revision), self._events.get(revision)
            changes: Items = {}
            if writer is not None:
                changes = self._compare(items, writer, revision)
            elif reported is not None:
                changes = self._unclaimed(items, reported, revision, found)
            self._check_gap(explained, revision - bool(changes))
            explained = revision
            if changes:
                self.changes[revision] = changes
                take(items, changes)
            for reader in self._readers.get(revision, ()):
                self._compare(items, reader, revision)

    def _compare(self, items: Items, txn: Txn, revision: int) -> Items:
        """Compare a transaction's answers with those of the model; return what it changed."""
        effect = run(items, txn, revision)
        if effect.succeeded != txn.succeeded:
            why = f"{txn.process} got a response in which its conditions were {txn.succeeded}"
            why += f", but they were {effect.succeeded}"
            self._report("answer", revision, txn.return_ns, why)
        elif effect.answers != txn.answers:
            position = next(
                i for i, reported in enumerate(txn.answers) if reported != effect.answers[i]
            )
            reported, true = spell(txn.answers[position]), spell(effect.answers[position])
            why = f"{txn.process} got {reported} from step {position + 1}, but it was {true}"
            self._report("answer", revision, txn.return_ns, why)
        return effect.changes

    def _unclaimed(
        self, items: Items, reported: Items, revision: int, found: dict[int, int]
    ) -> Items:
        """Return the changes of a revision that belongs to no acknowledged transaction."""
        values = [item.value for item in reported.values() if item.value is not None]
        writer = next((self._by_value[value] for value in values if value in self._by_value), None)
        if writer is None:
            leases = {items[key].lease if key in items else 0 for key in reported}
            lease = leases.pop()
            if values or leases or not lease:
                why = f"no transaction explains these watch events: {spell([*reported.values()])}"
                self._report("no writer", revision, self._first_received_ns(revision), why)
                return reported
            self._ended[revision] = lease
            return {
                key: Item(key, None, 0, revision, 0)
                for key, item in items.items()
                if item.lease == lease
            }
        if writer.status == "fail":
            why = f"{writer.process} got a definite failure, but its transaction was applied"
            self._report("failed", revision, self._first_received_ns(revision), why)
        earlier = found.setdefault(id(writer), revision)
        if earlier != revision:
            why = f"{writer.process} sent one transaction, which was applied at {earlier} as well"
            self._report("twice", revision, self._first_received_ns(revision), why)
        self._writers[revision] = writer
        return run(items, writer, revision).changes

    # Real time

    def check_times(self) -> None:
        """Check for stale responses and for leases that expired early."""
        observations = sorted(self._observations(), key=_position)
        self._check_order(observations)
        self._check_leases(observations)

    def _check_order(self, observations: list[_Observation]) -> None:
        """Check that no request observes an older revision than one observed before it began."""
        older: _Observation | None = None  # the last invoked of all earlier observations
        for _, group in groupby(observations, key=_position):
            together = [*group]
            for one in together:
                if older is not None and one.return_ns < older.invoke_ns:
                    why = f"{older.process} started after {one.process} had seen {one.revision}"
                    why += f", but is at {older.revision}"
                    self._report("real time", one.revision, older.return_ns, why)
            latest = max(together, key=attrgetter("invoke_ns"))
            if older is None or latest.invoke_ns > older.invoke_ns:
                older = latest

    def _check_leases(self, observations: list[_Observation]) -> None:
        """Check that a lease's TTL had passed when the deletion of its keys was first observed."""
        revisions = [one.revision for one in observations]
        returns = [*accumulate((one.return_ns for one in reversed(observations)), min)]
        for revision, lease in self._ended.items():
            known_ns = returns[-1 - bisect_left(revisions, revision)]
            early_ns = self._lease_ends_ns.get(lease, 0) - known_ns
            if early_ns > ROUNDING_NS:
                why = f"the keys of lease {lease} were gone {early_ns // 1_000_000} ms too early"
                self._report("lease", revision, known_ns, why)

    def _observations(self) -> Iterator[_Observation]:
        for revision, txn in self._writers.items():
            return_ns = txn.return_ns if txn.status == "ok" else None
            yield _Observation(revision, False, txn.invoke_ns, return_ns or NEVER_NS, txn.process)
        for txn in (txn for readers in self._readers.values() for txn in readers):
            assert txn.return_ns is not None
            yield _Observation(txn.revision, True, txn.invoke_ns, txn.return_ns, txn.process)
        for one in self.heard:
            # A response with events may be old. One without events claims to be current.
            is_empty = not one.events and one.through == one.newest
            invoke_ns = one.invoke_ns if is_empty else 0
            yield _Observation(one.through, True, invoke_ns, one.return_ns, one.process)


def _position(one: _Observation) -> tuple[int, bool]:
    return one.revision, one.is_whole
