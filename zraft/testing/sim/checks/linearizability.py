"""Adapters from the simulated clients' histories to `zraft.testing.checker`.

The run has already compared every reply with the log. This check is independent of the log: it
ignores the indices, so the checker has to search for a linearization. Only where that search gives
up does it try the log's order, which it verifies against what the clients saw.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from zraft.protocol.client import Consistency
from zraft.testing.checker.history import Kind, Status
from zraft.testing.checker.history import Operation as Judged
from zraft.testing.checker.linearizability import check_history
from zraft.testing.checker.store import check_store
from zraft.testing.checker.store_history import Lease, Line, Locked
from zraft.testing.sim.checks.history import COUNTER, SimOperation
from zraft.testing.sim.trace import Violation

MAX_CONFIGURATIONS = 200_000
CLOCK_ERROR = 0.06  # clocks drift by up to 5 %


def check_linearizable(operations: Sequence[SimOperation]) -> list[str]:
    """Check linearizability; return the keys that remain undecided.

    Raises:
        Violation: no order of the operations explains what the clients saw.
    """
    checked = [
        to_history_operation(operation)
        for operation in operations
        if operation.status != "open" and operation.consistency != Consistency.STALE
    ]
    result = check_history(checked, max_configurations=MAX_CONFIGURATIONS, use_index=False)
    if result.undecided and not result.not_linearizable:
        # Many increments with unknown outcomes make the search a subset-sum problem.
        left = [operation for operation in checked if operation.key in result.undecided]
        result = check_history(left, max_configurations=MAX_CONFIGURATIONS)
    if result.not_linearizable:
        texts = [
            f"key {found.key}: {found.operation.op} by {found.operation.process}: {found.why}"
            for found in result.counterexamples
        ]
        raise Violation(f"not linearizable: {'; '.join(texts)}")
    return result.undecided


def check_store_history(lines: Sequence[Line], *, times_leases: bool) -> None:
    """Check the history of the store's clients, with the events of the reference store.

    Raises:
        Violation: an answer, a watcher, a lease or a lock was wrong.
    """
    checked = [line for line in lines if times_leases or not isinstance(line, Lease)]
    if not times_leases:  # when clocks jump, only the fencing token protects a lock holder
        checked = [replace(one, until_ns=0) if isinstance(one, Locked) else one for one in checked]
    result = check_store(checked, clock_error=CLOCK_ERROR)
    if result.verdict != "consistent":
        texts = [f"{rule}, revision {at}: {why}" for rule, at, _, why in result.complaints]
        raise Violation(f"the store: {'; '.join(texts) or f'unexplained {result.unexplained}'}")


def _text(value: bytes) -> str:
    return value.decode("latin-1")  # a padding may hold any byte


def to_history_operation(operation: SimOperation) -> Judged:
    """Convert an operation to the checker's format, with simulated time in nanoseconds."""
    status: Status = "unknown"
    if operation.status in {"ok", "fail"}:
        status = "ok" if operation.status == "ok" else "fail"
    kind: Kind = operation.kind  # type: ignore[assignment]  # one of those that are drawn
    read = int if operation.key == COUNTER else _text
    output = operation.output if status == "ok" else None
    assert output is None or isinstance(output, bytes | bool)
    return Judged(
        process=operation.process,
        op=kind,
        key=operation.key.decode(),
        expected=None if operation.expected is None else _text(operation.expected),
        value=None if operation.value is None else read(operation.value),
        output=read(output) if isinstance(output, bytes) else output,
        invoke_ns=operation.invoke_us * 1000,
        return_ns=None if status == "unknown" else operation.return_us * 1000,
        status=status,
        note={"index": operation.index or operation.committed_at or None, "term": operation.term},
    )
