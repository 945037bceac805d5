"""A simulated client of a user's state machine."""

from zraft.client.engine.pending import FinishedRequest
from zraft.client.engine.sessions import ClientSession
from zraft.config import Machine
from zraft.errors import RequestError
from zraft.machine.load import load_machine
from zraft.machine.object_settings import load_objects
from zraft.protocol.client import Consistency, Reply
from zraft.testing.sim.checks.history import SimOperation
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.clients.user_calls import MixedRequests, RequestGenerator
lazy from zraft.testing.sim.checks.user_machine import UserMachineChecks
lazy from zraft.testing.sim.scene import Scene

PROCESSES = 4


class UserMachineClient(ClientShell):
    """Sends random commands in a session, and random linearizable queries."""

    def __init__(self, scene: Scene, history: UserMachineChecks) -> None:
        super().__init__(scene, 1, scene.draws("client of the machine"))
        self._history = history
        kinds = load_objects(Machine(objects=scene.plan.objects))
        self._requests = (
            MixedRequests(kinds, self._draws)
            if kinds
            else RequestGenerator(load_machine(scene.plan.machine), self._draws)
        )
        self._session = ClientSession()
        self._open: dict[int, SimOperation] = {}

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return len(self._open)

    def start(self) -> None:
        """Start all processes."""
        for _ in range(PROCESSES):
            self._pause()

    def _pause(self) -> None:
        self._scheduler.after(1 + self._draws.exponential(self._plan.think_us), self._ask)

    def _ask(self) -> None:
        if self.quiet or self._puts_off(self._ask):
            return
        self._scheduler.events += 1
        body, writes = self._requests.draw()
        kind, now_us = "command" if writes else "query", self._scheduler.now_us
        operation = SimOperation("p", kind, b"", None, None, body, now_us, 0)
        self._history.invoke(operation)
        level = Consistency.WRITE if writes else Consistency.LINEARIZABLE
        request_id = self._request(body, level, session=self._session if writes else None)
        self._open[request_id] = operation
        self._pump()

    def _finish(self, finished: FinishedRequest) -> None:
        operation, outcome = self._open.pop(finished.request_id), finished.outcome
        if isinstance(outcome, Reply):
            self._history.on_ok(operation, outcome)
            self._requests.learn(operation.body, outcome.body)
        elif isinstance(outcome, RequestError) and outcome.maybe_applied:
            self._history.on_unknown(operation)
        else:
            self._history.on_fail(operation)
        self._pause()
