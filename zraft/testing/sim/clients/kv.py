"""A simulated client that continuously reads and writes single keys.

A client has a few processes, each of which runs one operation at a time with pauses in between.
After an unknown outcome a process continues under a new name, as linearizability checkers require.
Written values are unique. Some operations go only to a random node, because a client that always
follows the leader would never see the replies of a deposed one. In some worlds clients write in
sessions and retry lost writes with the same request id; see `SessionOperations`.
"""

from collections.abc import Sequence

from zraft.client.engine.pending import FinishedRequest
from zraft.errors import OutcomeUnknown, SessionExpired
from zraft.machine.kv.commands import (
    Set,
    encode_cas,
    encode_delete,
    encode_get,
    encode_incr,
    encode_put,
    encode_set,
)
from zraft.machine.kv.results import (
    decode_cas_result,
    decode_delete_result,
    decode_get_result,
    decode_put_result,
)
from zraft.protocol.client import Consistency, Flag, Reply
from zraft.storage.sectors import SECTOR_BYTES
from zraft.testing.awkward_values import awkward_bytes
from zraft.testing.sim.checks.history import COUNTER, SimOperation, decode_output
from zraft.testing.sim.clients.session_use import SessionOperations
from zraft.testing.sim.clients.shell import ClientShell
lazy from zraft.testing.sim.checks.history import HistoryChecks
lazy from zraft.testing.sim.scene import Scene

KINDS = (("put", 4.0), ("get", 4.0), ("cas", 1.5), ("delete", 0.5), ("incr", 0.5))
COUNTED = 0.1
"""The share of gets that read the counter."""
PIPELINING = 2  # the client whose processes start together, so that a frame holds several requests
LEASED = 8
"""One in this many writes attaches a lease to its key, if it is a put."""
LEASE_MS = 3_600_000
"""Longer than any simulation, so the key never expires."""
LONE = b"."
"""Has several bits: below level 6, a lost sector with a single bit is refused by design."""


class SimClient(ClientShell):
    """Runs random gets, puts, compare-and-swaps, deletes and increments, and records them."""

    _kinds: Sequence[tuple[str, float]] = KINDS

    def __init__(self, scene: Scene, history: HistoryChecks, number: int) -> None:
        super().__init__(scene, number, scene.draws(f"client {number}"))
        self._committed_log = scene.committed_log
        self._history = history
        self._open: dict[int, tuple[int, SimOperation]] = {}
        self._incarnations: dict[int, int] = {}
        self._seen: dict[bytes, bytes | None] = {}
        self._values = 0
        self._shapes = scene.draws(f"values {number}")
        self._sessions = SessionOperations(scene, history, number, self._core, self._pump)

    @property
    def outstanding(self) -> int:
        """Operations that have not ended."""
        return len(self._open) + self._sessions.outstanding

    def quiesce(self) -> None:
        """Start no new operations."""
        self.quiet = self._sessions.quiet = True

    def start(self) -> None:
        """Schedule the first operation of each process."""
        plan = self._plan
        for process in range(self._number - 1, plan.processes, plan.clients):
            self._incarnations[process] = 0
            self._think(process)

    # Operations

    def _think(self, process: int) -> None:
        """Schedule the next operation of a process."""
        scheduler, think_us = self._scheduler, self._plan.think_us
        if self._number == PIPELINING:
            scheduler.after(think_us - scheduler.now_us % think_us, self._step, process)
        else:
            scheduler.after(1 + self._draws.exponential(think_us), self._step, process)

    def _step(self, process: int) -> None:
        """Let one process start its next operation."""
        if self.quiet or self._puts_off(self._step, process):
            return
        draws, plan = self._draws, self._plan
        self._scheduler.events += 1
        kind = draws.weighted(self._kinds)
        counts = kind == "incr" or (kind == "get" and draws.chance(COUNTED))
        key = COUNTER if counts else b"k%d" % draws.below(plan.keys)
        value: bytes | None = None
        expected: bytes | None = None
        if kind in {"put", "cas"}:
            self._values += 1
            value = b"c%d.%d" % (self._number, self._values)
            value += self._padding(draws.below(plan.padding_bytes + 1))
        consistency = Consistency.WRITE
        if kind == "incr":
            self._values += 1
            by = self._values * (plan.clients + 1) + self._number  # unique across clients
            value = b"%d" % by
            body = encode_incr(key, by)
        elif kind == "put":
            assert value is not None
            body = encode_put(key, value)
            if self._values % LEASED == 0:
                body = encode_set(Set(key, value, ttl_ms=LEASE_MS))
        elif kind == "cas":
            assert value is not None
            expected = self._seen.get(key)
            body = encode_cas(key, expected, value)
        elif kind == "delete":
            body = encode_delete(key)
        else:
            body, consistency = encode_get(key), self._level()
        is_bounded = consistency == Consistency.STALE and draws.chance(plan.bounded)
        bound_ms = plan.bound_ms if is_bounded else 0
        now_us = self._scheduler.now_us
        operation = SimOperation(
            f"p{process}.{self._incarnations[process]}",
            kind,
            key,
            value,
            expected,
            body,
            now_us,
            self._committed_log.index,
            consistency=consistency,
            bound_ms=bound_ms,
        )
        self._history.invoke(operation)
        request_id = self._submit(operation)
        self._open[request_id] = (process, operation)
        self._trace.state(now_us, self._number, request_id, operation.floor)
        if self._number == PIPELINING:
            self._scheduler.after(1, self._pump)
        else:
            self._pump()

    def _submit(self, operation: SimOperation) -> int:
        """Choose where an operation may go, and submit it; return its request id."""
        is_scattered = self._draws.chance(self._plan.scatter)
        target = f"n{self._draws.pick(self._ids)}" if is_scattered else None
        return self._submit_with(operation, target=target)

    def _submit_with(
        self, operation: SimOperation, *, flags: Flag = Flag.NONE, target: str | None = None
    ) -> int:
        return self._request(
            operation.body,
            operation.consistency,
            flags,
            target=target,
            max_staleness_ms=operation.bound_ms,
            session=self._sessions.session,
        )

    def _padding(self, count: int) -> bytes:
        """Return dots; or, if they can fill a sector, bytes that the log could misjudge."""
        if count <= SECTOR_BYTES:
            return b"." * count
        return awkward_bytes(self._shapes, count - 1, lone=LONE) + LONE

    def _level(self) -> Consistency:
        """Draw the consistency level of a read."""
        draws, plan = self._draws, self._plan
        if draws.chance(plan.stale_reads):
            return Consistency.STALE
        return Consistency.LEASE if draws.chance(plan.lease_reads) else Consistency.LINEARIZABLE

    def _finish(self, finished: FinishedRequest) -> None:
        if self._sessions.take(finished):
            return
        process, operation = self._open.pop(finished.request_id)
        operation.return_us = self._scheduler.now_us
        outcome = finished.outcome
        if isinstance(outcome, Reply):
            operation.output = self._output(operation, outcome.body)
            operation.term = outcome.term
            self._trace.state(operation.return_us, self._number, outcome.index)
            self._history.on_ok(operation, outcome)
        elif isinstance(outcome, OutcomeUnknown | SessionExpired):
            if isinstance(outcome, SessionExpired):
                self._reach("session_expired")
            self._incarnations[process] += 1
            self._history.on_unknown(operation)
            if isinstance(outcome, OutcomeUnknown):
                self._sessions.on_unknown(operation, outcome)
        else:
            self._history.on_fail(operation)
        self._sessions.maybe_end()
        self._think(process)

    def _output(self, operation: SimOperation, body: bytes) -> object:
        key = operation.key
        if operation.kind == "incr":
            return decode_output(operation.kind, body)
        if operation.kind == "put":
            decode_put_result(body)
            self._seen[key] = operation.value
            return None
        if operation.kind == "cas":
            result = decode_cas_result(body)
            if result.succeeded:
                self._seen[key] = operation.value
            else:
                self._seen[key] = None if result.current is None else result.current.value
            return result.succeeded
        if operation.kind == "delete":
            self._seen[key] = None
            return decode_delete_result(body).deleted > 0
        item = decode_get_result(body).item
        self._seen[key] = None if item is None else item.value
        return self._seen[key]
