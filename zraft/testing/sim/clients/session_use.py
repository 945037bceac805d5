"""Session operations of a simulated client: resolving unknown outcomes and closing sessions.

Some clients resolve a write whose outcome is unknown (`Client.resolve`), immediately or after a
delay, while copies of the write may still be in flight. The answer is final, and the log must agree
with it from then on (`HistoryChecks.on_resolved`). Some also resend the write with the same request
id at the same time (`Client.repeat`). Whichever reaches the log first decides, and both replies
must agree.

Some clients occasionally end their session and continue in a new one. As in production, a session
with unfinished writes or unknown outcomes is not closed: it stays in the cluster until it expires,
so its writes can be resolved. A closed session is used once more, which must be refused.
"""

from collections.abc import Callable
from typing import NamedTuple

from zraft.client.engine.core import ClientCore
from zraft.client.engine.pending import FinishedRequest
from zraft.client.engine.sessions import ClientSession
from zraft.errors import OutcomeUnknown, SessionExpired, Withdrawn, ZraftError
from zraft.machine.session_ops import SessionOp, encode_op
from zraft.protocol.client import Consistency, Flag, Reply
from zraft.protocol.request_ids import WriteId, parse_write_id
from zraft.testing.sim.checks.history import SimOperation
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.checks.history import HistoryChecks
lazy from zraft.testing.sim.scene import Scene

CHANCE_RESEND = 0.3

MAX_RESOLVE_RETRIES = 8
"""How often a client retries a resolve request that gets no answer."""


class ResolveRequest(NamedTuple):
    """A request to resolve a write; `asked` counts the earlier attempts."""

    operation: SimOperation
    name: WriteId
    asked: int = 0


class SessionOperations:
    """Resolves writes and closes sessions for one client. `session` is the current one, or None."""

    def __init__(
        self,
        scene: Scene,
        history: HistoryChecks,
        number: int,
        core: ClientCore,
        pump: Callable[[], None],
    ) -> None:
        self._scheduler = scene.scheduler
        self._trace = scene.trace
        self._plan = scene.plan
        self._history = history
        self._number = number
        self._core = core
        self._pump = pump
        self._draws = scene.draws(f"sessions of client {number}")
        uses_one = self._draws.chance(scene.plan.sessions)
        self.session = ClientSession() if uses_one else None
        self._resolves: dict[int, ResolveRequest] = {}  # in progress, by request
        self._repeats: dict[int, SimOperation] = {}
        self._closing: dict[int, int] = {}  # sessions
        self._closed: dict[int, int] = {}  # sessions to use once more
        self.quiet = False

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        resolving = len(self._resolves) + len(self._repeats)
        return resolving + len(self._closing) + len(self._closed)

    def _submit(self, body: bytes, flags: Flag, name: WriteId) -> int:
        now_us = self._scheduler.now_us
        request_id = self._core.submit(
            body,
            Consistency.WRITE,
            flags,
            timeout_ms=self._plan.timeout_ms,
            now_ms=now_us // 1000,
            name=name,
        )
        self._trace.state(now_us, self._number, request_id, *name)
        self._scheduler.after(1, self._pump)  # not now: the core may be handing out results
        return request_id

    def take(self, finished: FinishedRequest) -> bool:
        """Handle a finished request if this object submitted it; return whether it did."""
        request_id, outcome = finished.request_id, finished.outcome
        if request_id in self._resolves:
            self._on_answer(self._resolves.pop(request_id), outcome)
        elif request_id in self._repeats:
            self._on_repeated(self._repeats.pop(request_id), outcome)
        elif request_id in self._closing:
            self._on_closed(self._closing.pop(request_id), outcome)
        elif request_id in self._closed:
            session_id = self._closed.pop(request_id)
            if isinstance(outcome, Reply):
                raise Violation(f"the session {session_id} was closed, and answers {outcome}")
        else:
            return False
        return True

    # Resolving

    def on_unknown(self, operation: SimOperation, error: OutcomeUnknown) -> None:
        """Schedule a resolve request for a write with an unknown outcome, in some cases."""
        if self.session is not None and self._draws.chance(self._plan.resolves):
            assert error.request_id is not None
            self._resolve_later(ResolveRequest(operation, parse_write_id(error.request_id)))

    def _resolve_later(self, pending: ResolveRequest) -> None:
        immediately = self._draws.chance(0.5)
        pause_us = 1 if immediately else 1 + self._draws.exponential(self._plan.fault_us)
        self._scheduler.after(pause_us, self._resolve, pending)

    def _resolve(self, pending: ResolveRequest) -> None:
        if self.quiet:
            return
        self._scheduler.events += 1
        operation, name, _ = pending
        self._resolves[self._submit(encode_op(SessionOp.RESOLVE), Flag.SESSION, name)] = pending
        if self._draws.chance(CHANCE_RESEND):
            self._repeats[self._submit(operation.body, Flag.NONE, name)] = operation

    def _on_answer(self, pending: ResolveRequest, outcome: Reply | ZraftError) -> None:
        if isinstance(outcome, Reply):
            self._history.on_resolved(pending.operation, pending.name, outcome)
        elif not isinstance(outcome, SessionExpired) and pending.asked < MAX_RESOLVE_RETRIES:
            self._resolve_later(pending._replace(asked=pending.asked + 1))

    def _on_repeated(self, operation: SimOperation, outcome: Reply | ZraftError) -> None:
        if isinstance(outcome, Reply):
            self._history.on_found_applied(operation, outcome)
        elif isinstance(outcome, Withdrawn):
            self._history.on_found_withdrawn(operation)

    # Closing

    def maybe_end(self) -> None:
        """Occasionally end the session and switch to a new one."""
        session = self.session
        if session is None or not session.session_id or self.quiet:
            return
        if not self._draws.chance(self._plan.closes):
            return
        self.session = ClientSession()
        name = session.end()
        if name is not None:
            self._closing[self._submit(encode_op(SessionOp.CLOSE), Flag.SESSION, name)] = name[0]

    def _on_closed(self, session_id: int, outcome: Reply | ZraftError) -> None:
        """Use a closed session once more. If closing failed, the session is left to expire."""
        if isinstance(outcome, Reply):
            name, resolve = (session_id, 1), encode_op(SessionOp.RESOLVE)
            self._closed[self._submit(resolve, Flag.SESSION, name)] = session_id
