"""The linearizability checker for single-key operations.

`check_history` takes operations on any number of keys and returns linearizable, not-linearizable or
undecided. A history is linearizable if the subhistory of each key is (Herlihy and Wing's locality),
so each key is checked separately. The checker first tries the order of the log, if the writes have
their indices (`log_order`). Otherwise it searches for an order (`problem`, `search`).

Every key first gets a small search budget; hard keys get a large one when all others are done. So
one hard key cannot hide a violation on another. `undecided` means that a limit was reached, never
that something is wrong. If there is no order, `counterexample` shrinks and explains the violation.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from zraft import clock
from zraft.testing.checker.counterexample import Counterexample, explain
from zraft.testing.checker.history import Operation
from zraft.testing.checker.log_order import follows_index, is_indexed
from zraft.testing.checker.problem import compile_key, happened
from zraft.testing.checker.search import SearchResult, Verdict, search

FIRST_CONFIGURATIONS = 20_000
MAX_CONFIGURATIONS = 2_000_000  # about 200 MB
EXPLAIN_MS = 3_000
MAX_COUNTEREXAMPLES = 10


@dataclass(slots=True)
class CheckResult:
    """The verdict on a history, and the reasons.

    `index_proved` keys needed no search. For `index_differs` keys there is an order, but not that
    of the log, although every write has its index and none is unknown: the system or its notes
    contradict what the clients saw.
    """

    verdict: Verdict
    operations: int = 0
    keys: int = 0
    not_linearizable: list[str] = field(default_factory=list)
    undecided: list[str] = field(default_factory=list)
    counterexamples: list[Counterexample] = field(default_factory=list)
    configurations: int = 0
    index_proved: int = 0
    index_differs: list[str] = field(default_factory=list)
    elapsed_ms: int = 0


def check_history(
    operations: Iterable[Operation],
    *,
    timeout_ms: int | None = None,
    max_configurations: int = MAX_CONFIGURATIONS,
    use_index: bool = True,
) -> CheckResult:
    """Check a history for linearizability.

    Args:
        operations: in any order.
        timeout_ms: for the searches of all keys together. None: no limit, so the verdict depends
            only on the history. Explaining a violation takes at most a few seconds more.
        max_configurations: how many the search of one key may remember, at about 100 bytes each.
        use_index: accept an order that the log proves; False always searches.
    """
    began_ms = clock.monotonic_ms()
    end_ms = None if timeout_ms is None else began_ms + timeout_ms
    parts = partition(operations)
    result = CheckResult("linearizable", sum(map(len, parts.values())), len(parts))
    checker = _Checker(result, end_ms, use_index)
    small = min(FIRST_CONFIGURATIONS, max_configurations)
    hard = [key for key, part in parts.items() if not checker.decide(key, part, small)]
    for key in hard:
        if small == max_configurations or not checker.decide(key, parts[key], max_configurations):
            result.undecided.append(key)
    explained = result.not_linearizable[:MAX_COUNTEREXAMPLES]
    for key in explained:
        found = checker.violations[key]
        max_ms = EXPLAIN_MS // len(explained)
        result.counterexamples.append(explain(parts[key], found, max_ms=max_ms))
    if result.not_linearizable:
        result.verdict = "not-linearizable"
    elif result.undecided:
        result.verdict = "undecided"
    result.elapsed_ms = clock.monotonic_ms() - began_ms
    return result


def partition(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    """Return the operations of each key."""
    parts: dict[str, list[Operation]] = {}
    for op in operations:
        parts.setdefault(op.key, []).append(op)
    return parts


class _Checker:
    """Decides one key after another, and collects the result."""

    def __init__(self, result: CheckResult, end_ms: int | None, use_index: bool) -> None:
        self.violations: dict[str, SearchResult] = {}
        self._result = result
        self._end_ms = end_ms
        self._use_index = use_index

    def is_late(self) -> bool:
        """Return whether the time is up."""
        return self._end_ms is not None and clock.monotonic_ms() >= self._end_ms

    def decide(self, key: str, part: Sequence[Operation], max_configurations: int) -> bool:
        """Check one key; return whether it is now decided."""
        operations = happened(part)
        indexed = self._use_index and is_indexed(operations)
        if indexed and follows_index(operations):
            self._result.index_proved += 1
            return True
        if self.is_late():
            return False
        found = search(
            compile_key(operations), max_configurations=max_configurations, is_late=self.is_late
        )
        self._result.configurations += found.configurations
        if found.verdict == "undecided":
            return False
        if found.verdict == "not-linearizable":
            self.violations[key] = found
            self._result.not_linearizable.append(key)
        elif indexed and all(op.status == "ok" for op in operations):
            self._result.index_differs.append(key)
        return True
