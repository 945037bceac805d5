"""The simulated client of the class that is edited. It sees every answer that leaves a node."""

from zraft.client.engine.pending import FinishedRequest
from zraft.client.engine.sessions import ClientSession
from zraft.core.model import MemberId
from zraft.errors import RequestError
from zraft.machine.objects import calls
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.classes import newest_methods
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request
from zraft.testing.sim.checks.history import SimOperation
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.env.code import FEES, till
from zraft.testing.sim.features import TILL
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.checks.edits import TillHistory
lazy from zraft.testing.sim.scene import Scene

PROCESSES = 3
BURST_SHARE = 0.15  # of the calls, in a world whose queries take time
BURST_QUERIES = 20
KINDS = ((Consistency.WRITE, 3.0), (Consistency.LINEARIZABLE, 1.0), (Consistency.STALE, 1.0))


class TillClient(ClientShell):
    """Charges, with and without a session, and asks any node what was charged."""

    def __init__(self, scene: Scene, history: TillHistory) -> None:
        super().__init__(scene, 1, scene.draws("client of the till"))
        self.is_charging = True  # otherwise it only asks
        self.charges = 0  # that have succeeded
        self._known_charges = 0  # the most that any call has returned
        self._history = history
        self._members = scene.members
        self._kind = till(FEES[0], is_versioned=False, is_durable=scene.plan.edits_database)
        self._methods = newest_methods(self._kind)
        self._session = ClientSession()
        self._open: dict[int, SimOperation] = {}
        self._calls: set[int] = set()  # the ids of all their attempts
        self._of_bursts: set[int] = set()  # the requests that no process waits for
        self._least_charges: dict[int, int] = {}  # that each linearizable query has to see

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return len(self._open)

    def start(self) -> None:
        """Start all processes."""
        for _ in range(PROCESSES):
            self._pause()

    def _pause(self) -> None:
        self._scheduler.after(1 + self._draws.exponential(self._plan.think_us), self._call)

    def _call(self) -> None:
        if self.quiet or self._puts_off(self._call):
            return
        self._scheduler.events += 1
        draws = self._draws
        self._submit(draws.weighted(KINDS if self.is_charging else KINDS[1:]))
        if self._plan.query_us and not self._of_bursts and draws.chance(BURST_SHARE):
            self._of_bursts = {
                self._submit(draws.weighted(KINDS[1:])) for _ in range(BURST_QUERIES)
            }
        self._pump()

    def _submit(self, level: Consistency) -> int:
        draws, now_us = self._draws, self._scheduler.now_us
        name = "charge" if level == Consistency.WRITE else "charged"
        body = calls.encode_call(self._kind, self._methods[name])
        if self._plan.objects:
            body = encode_addressed(TILL, body)
        has_session = level == Consistency.WRITE and draws.chance(self._plan.sessions)
        has_target = level == Consistency.STALE or draws.chance(self._plan.scatter / 2)
        request_id = self._core.submit(
            body,
            level,
            timeout_ms=min(self._plan.timeout_ms, 200 if has_target else 1000),
            now_ms=now_us // 1000,
            session=self._session if has_session else None,
            target=f"n{draws.pick(self._members.newest.everybody)}" if has_target else None,
        )
        self._open[request_id] = SimOperation("p", name, b"", None, None, body, now_us, 0)
        self._history.operations.append(self._open[request_id])
        if level == Consistency.LINEARIZABLE:
            self._least_charges[request_id] = self._known_charges
        return request_id

    def _on_sent(self, key: MemberId, requests: list[Request]) -> None:
        super()._on_sent(key, requests)
        bodies = {operation.body for operation in self._open.values()}
        self._calls.update(
            request.request_id
            for request in requests
            if request.body in bodies and not request.flags & Flag.SESSION
        )

    def on_replies(self, args: tuple[MemberId, int, list[Reply], int]) -> None:
        """Check each result, also one that comes too late for its call, and deliver the frame."""
        for reply in args[2]:
            if reply.request_id in self._calls and reply.code in {Code.OK, Code.UNCONFIRMED}:
                self._check(reply)
        super().on_replies(args)

    def _check(self, reply: Reply) -> None:
        try:
            fees = calls.decode_result(self._kind, self._methods["charged"], reply.body)
        except OSError as error:
            raise Violation(f"{reply.member_id} answers with an error of its own host") from error
        self._history.on_answer(reply.member_id, fees)

    def _finish(self, finished: FinishedRequest) -> None:
        operation, outcome = self._open.pop(finished.request_id), finished.outcome
        least_charges = self._least_charges.pop(finished.request_id, 0)
        if isinstance(outcome, Reply):
            charges = len(calls.decode_result(self._kind, self._methods["charged"], outcome.body))
            if charges < least_charges:
                raise Violation(f"a linearizable query sees {charges} of {least_charges} charges")
            self._known_charges = max(self._known_charges, charges)
            operation.status = "ok"
            self.charges += operation.kind == "charge"
        else:
            is_unknown = isinstance(outcome, RequestError) and outcome.maybe_applied
            operation.status = "unknown" if is_unknown else "fail"
        if finished.request_id in self._of_bursts:
            self._of_bursts.remove(finished.request_id)
        else:
            self._pause()
