"""Checks of client results against the committed log.

Every acknowledged operation carries the index at which it took effect. This module uses that index
to check real-time order, values and at-most-once execution in linear time, as each reply arrives.
`zraft.testing.checker.linearizability` checks the same history at the end, without the log.

A write of a session may be in the log more than once. Its first entry takes effect
(`SessionModel`), so an answer that names another entry reveals a second execution.

Each operation has a floor: the highest commit index on any node when the operation was invoked. A
linearizable read below its floor is stale. A write at or below its floor took effect before it was
invoked.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from typing import TYPE_CHECKING

from zraft.core.model import EntryId, EntryType
from zraft.machine.kv.commands import (
    Cas,
    Compact,
    Delete,
    Incr,
    LeaseCommand,
    Put,
    Set,
    SetBounds,
    Txn,
    decode_command,
    level_of,
)
from zraft.machine.kv.results import (
    decode_cas_result,
    decode_delete_result,
    decode_incr_result,
    decode_put_result,
)
from zraft.machine.levels import decode_level
from zraft.machine.session_ops import WriteOutcome, decode_resolution
from zraft.protocol.client import Consistency, Reply
from zraft.protocol.entries import Entry
from zraft.protocol.request_ids import WriteId
from zraft.testing.sim.checks.reference_store import ReferenceStore
from zraft.testing.sim.checks.rights import RightsModel
from zraft.testing.sim.checks.sessions import SessionModel
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.reads import ReadChecks
    from zraft.testing.sim.scene import Scene


_COMMAND = int(EntryType.COMMAND)  # plain numbers: enum members are slower
_SESSION = int(EntryType.SESSION)
_LEVEL = int(EntryType.LEVEL)


COUNTER = b"n"
"""The key that incr adds to. Nothing else writes to it."""
_UNIQUE = frozenset({"put", "cas", "incr"})
"""Operations of these kinds have unique bodies, so a log entry identifies its operation."""


@dataclass(slots=True, eq=False)
class SimOperation:
    """One client operation. `status`: open, ok, fail (certainly not applied), unknown."""

    process: str
    kind: str  # get, put, delete, cas, incr
    key: bytes
    value: bytes | None  # for an incr: the increment, in digits
    expected: bytes | None
    body: bytes
    invoke_us: int
    floor: int
    return_us: int = 0
    status: str = "open"
    output: object = None
    index: int = 0
    term: int = 0
    consistency: int = Consistency.WRITE
    bound_ms: int = 0  # the staleness bound of a stale read
    committed_at: int = 0  # the log index of a write with a unique value


def decode_output(kind: str, result: bytes) -> bool | bytes | None:
    """Return the result of a write: None for a put, the sum of an incr, else whether it acted."""
    if kind == "incr":
        return b"%d" % decode_incr_result(result).value
    if kind == "cas":
        return decode_cas_result(result).succeeded
    if kind == "delete":
        return decode_delete_result(result).deleted > 0
    decode_put_result(result)
    return None


class HistoryChecks:
    """Records client operations and compares their results with a model of the committed log."""

    def __init__(self, scene: Scene, reads: ReadChecks) -> None:
        self._scheduler = scene.scheduler
        self._reach = scene.reach
        self._reads = reads
        self._idle_us = 2_000 * scene.plan.settings.election_max_ms
        self.operations: list[SimOperation] = []
        self._by_body: dict[bytes, SimOperation] = {}
        self._sessions = SessionModel(scene.marks)
        self._changes: dict[bytes, tuple[list[int], list[bytes | None]]] = {}
        self._states: dict[int, int] = {}  # digests, by index
        self.rights = RightsModel()
        self.level = 1
        """The feature level of the replicated state."""
        self.reference = ReferenceStore(scene.scheduler) if scene.plan.watchers else None
        self._results: list[tuple[bytes, object] | None] = [None]  # by index: body and outcome

    # The log

    def on_committed(self, index: int, entry: Entry) -> None:
        """Apply the next committed entry to the model."""
        assert index == len(self._results)
        if entry.type == _SESSION:
            self._sessions.on_session_entry(index, entry)
        elif entry.type == _LEVEL:
            self.level = self._sessions.level = max(self.level, decode_level(entry.body).number)
        elif entry.type == EntryType.USERS and self._sessions.executes(index, entry):
            self._reach("rights_changed")
            self.rights.on_change(EntryId(index, entry.term), entry.body)
        if entry.type != _COMMAND or not self._sessions.executes(index, entry):
            self._results.append(None)
            return
        if level_of(entry.body) > self.level:
            self._results.append(None)  # a leader of an older version took it as malformed
            return
        if (claim := self.rights.claims.get(entry.body)) and not self.rights.permits(claim, index):
            self._results.append(None)
            return
        if self.reference is not None:
            self.reference.on_command(index, entry)
        self._results.append((entry.body, self._apply(index, entry.body)))
        operation = self._by_body.get(entry.body)
        if operation is None:
            return
        if operation.committed_at:
            where = f"{operation.committed_at} and {index}"
            raise Violation(f"{operation.kind} {operation.value!r} is done twice: {where}")
        operation.committed_at = index
        if operation.status == "fail":
            raise Violation(f"{operation.kind} {operation.value!r} failed, and is at {index}")
        if operation.status == "unknown":
            self._reach("unknown_applied")

    def on_applied(self, member_id: int, index: int, digest: int) -> None:
        """Check that all nodes have the same state digest at the same applied index."""
        if self._states.setdefault(index, digest) != digest:
            raise Violation(f"{member_id} has another state at {index}")

    def _apply(self, index: int, body: bytes) -> object:
        command = decode_command(body)
        if isinstance(command, Put | Set):
            self._change(index, command.key, command.value)
            return None
        if isinstance(command, Txn | Compact | SetBounds | LeaseCommand):
            return None  # from `StoreClient`, which uses other keys
        if isinstance(command, Cas):
            succeeded = self.value_at(command.key, index) == command.expect
            if succeeded:
                self._change(index, command.key, command.value)
            return succeeded
        if isinstance(command, Incr):
            count = b"%d" % (int(self.value_at(command.key, index) or 0) + command.by)
            self._change(index, command.key, count)
            return count
        assert isinstance(command, Delete)
        found = self.value_at(command.key, index) is not None
        if found:
            self._change(index, command.key, None)
        return found

    def _change(self, index: int, key: bytes, value: bytes | None) -> None:
        indices, values = self._changes.setdefault(key, ([], []))
        indices.append(index)
        values.append(value)

    def value_at(self, key: bytes, index: int) -> bytes | None:
        """Return a key's value once everything up to `index` is applied."""
        indices, values = self._changes.get(key, ([], []))
        position = bisect_right(indices, index)
        return values[position - 1] if position else None

    # The clients

    def invoke(self, operation: SimOperation) -> None:
        """Record the invocation of an operation."""
        if self.operations and operation.invoke_us - self.operations[-1].invoke_us > self._idle_us:
            self._note_idle(operation.invoke_us - self._idle_us)
        self.operations.append(operation)
        if operation.kind in _UNIQUE:
            self._by_body[operation.body] = operation

    def _note_idle(self, since_us: int) -> None:
        """Count a stretch without operations, unless its clients only waited for the cluster."""
        if all(0 < operation.return_us <= since_us for operation in self.operations):
            self._reach("idle_stretch")

    def on_ok(self, operation: SimOperation, reply: Reply) -> None:
        """Check a successful operation against the log.

        Raises:
            Violation: it is not in the log, has another index, is outside its time, or has another
                result.
        """
        index = reply.index
        operation.status, operation.index = "ok", index
        kind, value = operation.kind, operation.value
        if index >= len(self._results):
            raise Violation(f"{kind} was answered at index {index}, which is not committed")
        if kind == "get":
            floor = self._reads.floor_of(operation, reply)
            if index < floor:
                raise Violation(f"a stale read: at {index}, {floor} was committed before")
            expected = self.value_at(operation.key, index)
            if operation.output != expected:
                raise Violation(
                    f"get {operation.key!r} at {index}: {operation.output!r}, not {expected!r}"
                )
            return
        if index <= operation.floor:
            raise Violation(f"{kind} at {index}, but {operation.floor} was committed before")
        if self._results[index] != (operation.body, operation.output):
            raise Violation(
                f"{kind} {value!r} was answered with index {index}, which holds "
                f"{self._results[index]!r}"
            )

    def on_fail(self, operation: SimOperation) -> None:
        """Record a definite failure, and check that the operation is not in the log."""
        operation.status = "fail"
        if operation.bound_ms:
            self._reach("stale_read_refused")
        if operation.committed_at:
            raise Violation(f"{operation.kind} {operation.value!r} failed, and is in the log")

    def on_unknown(self, operation: SimOperation) -> None:
        """Record that the outcome of an operation is unknown."""
        operation.status = "unknown"
        if operation.committed_at:
            self._reach("unknown_applied")

    def on_resolved(self, operation: SimOperation, name: WriteId, reply: Reply) -> None:
        """Check the final answer to a request that resolves a session write.

        From then on the write counts as acknowledged or as failed, and later entries must agree.

        Raises:
            Violation: the log gives another resolution, or none.
        """
        resolution = decode_resolution(reply.body)
        logged = self._sessions.resolutions.get(reply.index)
        if logged != (name, resolution.fate, resolution.index):
            raise Violation(
                f"{name} was resolved at {reply.index} as {resolution}; the log says {logged}"
            )
        if resolution.fate is WriteOutcome.APPLIED and self._results[resolution.index] is None:
            self.on_found_withdrawn(operation)  # applied, and refused
        elif resolution.fate is WriteOutcome.APPLIED:
            self._reach("write_resolved_applied")
            self.on_found_applied(
                operation, reply._replace(index=resolution.index, body=resolution.result)
            )
        elif resolution.fate is WriteOutcome.WITHDRAWN:
            self._reach("write_resolved_not_applied")
            self.on_found_withdrawn(operation)
        elif operation.status == "unknown":
            raise Violation(f"{name} was forgotten before its client acknowledged it")

    def on_found_applied(self, operation: SimOperation, reply: Reply) -> None:
        """Record that a write with an unknown outcome was applied, with the result in `reply`."""
        output = decode_output(operation.kind, reply.body)
        if operation.status == "unknown":
            operation.return_us, operation.term = self._scheduler.now_us, reply.term
            operation.output = output
            self.on_ok(operation, reply)
        elif (operation.status, operation.index, operation.output) != ("ok", reply.index, output):
            raise Violation(f"done at {reply.index}, and gave {output!r}: {operation}")

    def on_found_withdrawn(self, operation: SimOperation) -> None:
        """Record that a write with an unknown outcome was not applied and never will be."""
        if operation.status == "ok":
            raise Violation(f"withdrawn, after it was done: {operation}")
        self.on_fail(operation)

    def finish(self) -> None:
        """Count the unknown writes that had not reached the log by the end of the run."""
        for operation in self.operations:
            had_own_value = operation.kind in _UNIQUE
            if operation.status == "unknown" and had_own_value and not operation.committed_at:
                self._reach("unknown_not_applied")
