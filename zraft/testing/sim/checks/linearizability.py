"""Give the clients' history to the judge, which knows only what the clients saw.

The run has already compared every answer with the log. This asks another question: can the answers
be explained without the log? So it leaves out the indices, and the judge has to find an order.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from zraft.protocol.client import Consistency
from zraft.testing.checker.history import Kind, Status
from zraft.testing.checker.history import Operation as Judged
from zraft.testing.checker.linearizability import check_history
from zraft.testing.checker.store import check_store
from zraft.testing.checker.store_history import Lease, Line, Locked
from zraft.testing.sim.checks.history import COUNTER, Operation
from zraft.testing.sim.trace import Violation

MAX_CONFIGURATIONS = 200_000
CLOCK_ERROR = 0.06  # clocks drift by up to 5 %


def judge(operations: Sequence[Operation]) -> list[str]:
    """Return the keys on which the search gave up.

    Raises:
        Violation: no order of the operations explains what the clients saw.
    """
    judged = [
        to_judged(operation)
        for operation in operations
        if operation.status != "open" and operation.consistency != Consistency.STALE
    ]
    result = check_history(judged, max_configurations=MAX_CONFIGURATIONS, use_index=False)
    if result.not_linearizable:
        texts = [
            f"key {found.key}: {found.operation.op} by {found.operation.process}: {found.why}"
            for found in result.counterexamples
        ]
        raise Violation(f"not linearizable: {'; '.join(texts)}")
    return result.undecided


def judge_store(lines: Sequence[Line], *, times_leases: bool) -> None:
    """Judge what the client of the store saw, beside what the log says.

    Raises:
        Violation: an answer, a watcher, a lease or a lock was wrong.
    """
    judged = [line for line in lines if times_leases or not isinstance(line, Lease)]
    if not times_leases:  # when clocks jump, only its token protects the holder of a lock
        judged = [replace(one, until_ns=0) if isinstance(one, Locked) else one for one in judged]
    result = check_store(judged, clock_error=CLOCK_ERROR)
    if result.verdict != "consistent":
        texts = [f"{rule}, revision {at}: {why}" for rule, at, _, why in result.complaints]
        raise Violation(f"the store: {'; '.join(texts) or f'unexplained {result.unexplained}'}")


def to_judged(operation: Operation) -> Judged:
    """Return an operation in the format of histories; simulated microseconds as nanoseconds."""
    status: Status = "unknown"
    if operation.status in {"ok", "fail"}:
        status = "ok" if operation.status == "ok" else "fail"
    kind: Kind = operation.kind  # type: ignore[assignment]  # one of those that are drawn
    read = int if operation.key == COUNTER else bytes.decode
    output = operation.output if status == "ok" else None
    assert output is None or isinstance(output, bytes | bool)
    return Judged(
        process=operation.process,
        op=kind,
        key=operation.key.decode(),
        expected=None if operation.expected is None else operation.expected.decode(),
        value=None if operation.value is None else read(operation.value),
        output=read(output) if isinstance(output, bytes) else output,
        invoke_ns=operation.invoke_us * 1000,
        return_ns=None if status == "unknown" else operation.return_us * 1000,
        status=status,
        note={"index": operation.index, "term": operation.term},
    )
