"""The judge of the store: do transactions, watches and leases keep what they promise?

Every answer names the revision of the store at which it was true. So there is nothing to search
for: the revisions are the order. The judge replays the transactions in it, on a small model
(`store_model`), and looks for one of these contradictions:

    answer       a transaction was told something else than its revision gives
    two writers  two transactions changed the store at one revision
    no writer    a change that no transaction asked for, and no lease explains
    twice        the change of one transaction is at two revisions
    failed       a transaction certainly failed, and its change is there
    real time    an answer is older than one that somebody had before the question was asked
    lease        keys ended with a lease before its time

Then it compares what watchers heard with the changes that it found (`watches`), and checks locks
and queues (`recipes`). All of that takes time in proportion to the history.

Others may use the store too, with keys of their own. If the outcome of a transaction is unknown,
its revision is known only from those who heard of it. If nobody watched all keys of this history
then, nothing is known about what followed. So let somebody do that from beginning to end.
"""

from __future__ import annotations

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
    Heard,
    Item,
    Lease,
    Line,
    Locked,
    Put,
    Txn,
)
from zraft.testing.checker.store_model import Items, changes_store, run, take
from zraft.testing.checker.violation import Complaint, spell
from zraft.testing.checker.watches import check_watches

NEVER_NS = 1 << 62
MAX_COMPLAINTS = 20
EMPTY = 1  # the revision of an empty store
ROUNDING_NS = 2_000_000  # nodes read their clocks in whole milliseconds


@dataclass(slots=True)
class StoreResult:
    """The verdict on a history of the store.

    `unexplained`: from these revisions on, nobody knows what changed for a while.
    """

    verdict: Literal["consistent", "inconsistent", "undecided"]
    transactions: int
    heard: int  # answers to watchers
    revisions: int
    complaints: list[Complaint] = field(default_factory=list)
    unexplained: list[int] = field(default_factory=list)
    elapsed_ms: int = 0
    holds: int = 0  # of locks
    deliveries: int = 0  # of jobs


def check_store(lines: Iterable[Line], *, clock_error: float = 0.0) -> StoreResult:
    """Judge a history.

    Args:
        lines: in any order.
        clock_error: by what part the clock of a node may be too fast: leases end so much earlier.
    """
    began_ms = clock.monotonic_ms()
    lines = [*lines]
    judge = _Judge(lines, clock_error)
    judge.replay()
    judge.check_times()
    complaints = judge.complaints + check_watches(judge.heard, judge.changes)
    if judge.unexplained:
        complaints = [one for one in complaints if _is_certain(one, judge.unexplained[0])]
    holds = [line for line in lines if isinstance(line, Locked)]
    deliveries = [line for line in lines if isinstance(line, Delivered)]
    complaints += check_locks(holds)
    complaints += check_queue([line for line in lines if isinstance(line, Enqueued)], deliveries)
    verdict: Literal["consistent", "inconsistent", "undecided"] = "consistent"
    if complaints:
        verdict = "inconsistent"
    elif judge.unexplained:
        verdict = "undecided"
    return StoreResult(
        verdict,
        len(judge.txns),
        len(judge.heard),
        judge.last - EMPTY,
        complaints[:MAX_COMPLAINTS],
        judge.unexplained,
        clock.monotonic_ms() - began_ms,
        holds=len(holds),
        deliveries=len(deliveries),
    )


def _is_certain(complaint: Complaint, unexplained: int) -> bool:
    """Return whether a complaint holds, whatever happened from a revision on."""
    return complaint.revision < unexplained or complaint.rule in {"two writers", "real time"}


class _Sighting(NamedTuple):
    """Somebody knew at `return_ns` that the store was there; it was asked at `invoke_ns`."""

    revision: int
    is_whole: bool  # False: the change to this revision itself
    invoke_ns: int
    return_ns: int
    who: str


class _Judge:
    """See the module."""

    def __init__(self, lines: list[Line], clock_error: float) -> None:
        self.txns = [line for line in lines if isinstance(line, Txn)]
        self.heard = [line for line in lines if isinstance(line, Heard)]
        self.complaints: list[Complaint] = []
        self.unexplained: list[int] = []
        self.changes: dict[int, Items] = {}
        """What each revision changed."""
        self._writers: dict[int, Txn] = {}
        self._readers: dict[int, list[Txn]] = {}
        self._told: dict[int, Items] = {}  # by revision: what watchers heard of it
        self._by_value: dict[str, Txn] = {}  # those that nobody got an answer for
        self._lease_ends_ns: dict[int, int] = {}
        self._ended: dict[int, int] = {}  # leases whose keys are gone, by revision
        for txn in self.txns:
            self._file(txn)
        for answer in self.heard:
            for item in answer.events:
                self._told.setdefault(item.modified, {}).setdefault(item.key, item)
        for line in lines:
            if isinstance(line, Lease) and line.status == "ok":
                ends_ns = line.invoke_ns + int(line.ttl_ms * 1_000_000 * (1 - clock_error))
                known_ns = self._lease_ends_ns.get(line.lease, 0)
                self._lease_ends_ns[line.lease] = max(known_ns, ends_ns)
        self._known = sorted({EMPTY, *self._writers, *self._readers, *self._told})
        self.last = self._known[-1]
        self._silent = self._stretches()

    def _file(self, txn: Txn) -> None:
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
            self._complain("two writers", txn.revision, txn.return_ns, why)

    def _complain(self, rule: str, revision: int, at_ns: int | None, why: str) -> None:
        self.complaints.append(Complaint(rule, revision, at_ns or 0, why))

    def _heard_ns(self, revision: int) -> int:
        """Return when somebody first heard of a revision."""
        times_ns = (one.return_ns for one in self.heard if one.after < revision <= one.through)
        return min(times_ns, default=0)

    def _stretches(self) -> list[tuple[int, int]]:
        """Return the stretches of revisions of which somebody heard all that is judged here."""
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

    def _explain(self, after: int, through: int) -> None:
        """Nobody here claims these revisions: others may have written, if a watcher was there."""
        place = bisect_right(self._silent, (after, NEVER_NS)) - 1
        if after < through and (place < 0 or self._silent[place][1] < through):
            self.unexplained.append(after + 1)

    # The replay

    def replay(self) -> None:
        """Let the revisions happen one after the other."""
        items: Items = {}
        found: dict[int, int] = {}  # transactions without an answer, and where they happened
        explained = EMPTY
        for revision in self._known:
            writer, told = self._writers.get(revision), self._told.get(revision)
            changes: Items = {}
            if writer is not None:
                changes = self._compare(items, writer, revision)
            elif told is not None:
                changes = self._unclaimed(items, told, revision, found)
            self._explain(explained, revision - bool(changes))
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
            why = f"{txn.process} was told that its conditions were {txn.succeeded}"
            why += f", and they were {effect.succeeded}"
            self._complain("answer", revision, txn.return_ns, why)
        elif effect.answers != txn.answers:
            place = next(i for i, told in enumerate(txn.answers) if told != effect.answers[i])
            told, true = spell(txn.answers[place]), spell(effect.answers[place])
            why = f"{txn.process} was told {told} by step {place + 1}, and it was {true}"
            self._complain("answer", revision, txn.return_ns, why)
        return effect.changes

    def _unclaimed(self, items: Items, told: Items, revision: int, found: dict[int, int]) -> Items:
        """Return what a revision changed that no answered transaction claims."""
        values = [item.value for item in told.values() if item.value is not None]
        writer = next((self._by_value[value] for value in values if value in self._by_value), None)
        if writer is None:
            leases = {items[key].lease if key in items else 0 for key in told}
            lease = leases.pop()
            if values or leases or not lease:
                why = f"nobody asked for what watchers heard: {spell([*told.values()])}"
                self._complain("no writer", revision, self._heard_ns(revision), why)
                return told
            self._ended[revision] = lease
            return {
                key: Item(key, None, 0, revision, 0)
                for key, item in items.items()
                if item.lease == lease
            }
        if writer.status == "fail":
            why = f"{writer.process} was told that it had changed nothing"
            self._complain("failed", revision, self._heard_ns(revision), why)
        earlier = found.setdefault(id(writer), revision)
        if earlier != revision:
            why = f"{writer.process} asked once, and it was done at {earlier} as well"
            self._complain("twice", revision, self._heard_ns(revision), why)
        self._writers[revision] = writer
        return run(items, writer, revision).changes

    # Real time

    def check_times(self) -> None:
        """Look for answers that were old when they were given, and for leases that ended early."""
        sightings = sorted(self._sightings(), key=_place)
        self._check_order(sightings)
        self._check_leases(sightings)

    def _check_order(self, sightings: list[_Sighting]) -> None:
        """Nobody may be told of an older place than others had been before the question."""
        older: _Sighting | None = None  # of all earlier places, the one that was asked for last
        for _, group in groupby(sightings, key=_place):
            together = [*group]
            for one in together:
                if older is not None and one.return_ns < older.invoke_ns:
                    why = f"{older.who} asked after {one.who} had been told of {one.revision}"
                    why += f", and is at {older.revision}"
                    self._complain("real time", one.revision, older.return_ns, why)
            latest = max(together, key=attrgetter("invoke_ns"))
            if older is None or latest.invoke_ns > older.invoke_ns:
                older = latest

    def _check_leases(self, sightings: list[_Sighting]) -> None:
        """When somebody knows that the keys of a lease are gone, its time must be over."""
        revisions = [one.revision for one in sightings]
        returns = [*accumulate((one.return_ns for one in reversed(sightings)), min)]
        for revision, lease in self._ended.items():
            known_ns = returns[-1 - bisect_left(revisions, revision)]
            early_ns = self._lease_ends_ns.get(lease, 0) - known_ns
            if early_ns > ROUNDING_NS:
                why = f"the keys of lease {lease} were gone {early_ns // 1_000_000} ms too early"
                self._complain("lease", revision, known_ns, why)

    def _sightings(self) -> Iterator[_Sighting]:
        for revision, txn in self._writers.items():
            return_ns = txn.return_ns if txn.status == "ok" else None
            yield _Sighting(revision, False, txn.invoke_ns, return_ns or NEVER_NS, txn.process)
        for txn in (txn for readers in self._readers.values() for txn in readers):
            assert txn.return_ns is not None
            yield _Sighting(txn.revision, True, txn.invoke_ns, txn.return_ns, txn.process)
        for one in self.heard:
            # An answer with changes may be old. One without them says that there were none.
            is_silent = not one.events and one.through == one.newest
            invoke_ns = one.invoke_ns if is_silent else 0
            yield _Sighting(one.through, True, invoke_ns, one.return_ns, one.process)


def _place(one: _Sighting) -> tuple[int, bool]:
    return one.revision, one.is_whole
