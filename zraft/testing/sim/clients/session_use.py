"""What a simulated client does with its session besides writing.

Some clients ask what became of a write whose outcome is unknown (`Client.resolve`), at once or
after a while, when copies of the write may still be in flight. The answer is final, and everything
in the log must agree with it from then on (`History.on_resolved`). Some clients are impatient, and
at the same time send the write again under its name (`Client.repeat`). The first of the two in the
log decides, and both answers must agree. Some clients now and then end their session and continue
in a new one. As in production, a session is not closed while it has unfinished writes or unknown
outcomes: it stays in the cluster until it expires, and can be asked. A closed session is used once
more, which must be refused.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from zraft.client.core import ClientCore
from zraft.client.pending import Finished
from zraft.client.sessions import ClientSession
from zraft.errors import OutcomeUnknown, SessionExpired, Withdrawn, ZraftError
from zraft.machine.session_ops import SessionOp, encode_op
from zraft.protocol.client import Consistency, Flag, Reply
from zraft.protocol.request_ids import Name, parse_name
from zraft.testing.sim.checks.history import Operation
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.history import History
    from zraft.testing.sim.scene import Scene

IMPATIENT = 0.3

MAX_ASKED = 8
"""How often a client asks about one write without getting an answer."""


class Question(NamedTuple):
    """What became of a write? `asked` counts the earlier attempts."""

    operation: Operation
    name: Name
    asked: int = 0


class SessionUse:
    """See the module. `session` is the one to write in, or None."""

    def __init__(
        self,
        scene: Scene,
        history: History,
        number: int,
        core: ClientCore,
        pump: Callable[[], None],
    ) -> None:
        self._agenda = scene.agenda
        self._trace = scene.trace
        self._plan = scene.plan
        self._history = history
        self._number = number
        self._core = core
        self._pump = pump
        self._draws = scene.draws(f"sessions of client {number}")
        uses_one = self._draws.chance(scene.plan.sessions)
        self.session = ClientSession() if uses_one else None
        self._questions: dict[int, Question] = {}  # in progress, by request
        self._repeats: dict[int, Operation] = {}
        self._closing: dict[int, int] = {}  # sessions
        self._closed: dict[int, int] = {}  # sessions to use once more
        self.quiet = False

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        asking = len(self._questions) + len(self._repeats)
        return asking + len(self._closing) + len(self._closed)

    def _submit(self, body: bytes, flags: Flag, name: Name) -> int:
        now_us = self._agenda.now_us
        request_id = self._core.submit(
            body,
            Consistency.WRITE,
            flags,
            timeout_ms=self._plan.timeout_ms,
            now_ms=now_us // 1000,
            name=name,
        )
        self._trace.state(now_us, self._number, request_id, *name)
        self._agenda.after(1, self._send)  # not now: the core may be handing out results
        return request_id

    def _send(self, _: None) -> None:
        self._pump()

    def take(self, finished: Finished) -> bool:
        """Handle the end of a request if it is one of these; return whether it is."""
        request_id, outcome = finished.request_id, finished.outcome
        if request_id in self._questions:
            self._on_answer(self._questions.pop(request_id), outcome)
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

    # Asking

    def on_unknown(self, operation: Operation, error: OutcomeUnknown) -> None:
        """The outcome of a write is unknown: some clients ask."""
        if self.session is not None and self._draws.chance(self._plan.resolves):
            assert error.request_id is not None
            self._ask_later(Question(operation, parse_name(error.request_id)))

    def _ask_later(self, question: Question) -> None:
        at_once = self._draws.chance(0.5)
        pause_us = 1 if at_once else 1 + self._draws.exponential(self._plan.fault_us)
        self._agenda.after(pause_us, self._ask, question)

    def _ask(self, question: Question) -> None:
        if self.quiet:
            return
        self._agenda.events += 1
        operation, name, _ = question
        self._questions[self._submit(encode_op(SessionOp.RESOLVE), Flag.SESSION, name)] = question
        if self._draws.chance(IMPATIENT):
            self._repeats[self._submit(operation.body, Flag.NONE, name)] = operation

    def _on_answer(self, question: Question, outcome: Reply | ZraftError) -> None:
        if isinstance(outcome, Reply):
            self._history.on_resolved(question.operation, question.name, outcome)
        elif not isinstance(outcome, SessionExpired) and question.asked < MAX_ASKED:
            self._ask_later(question._replace(asked=question.asked + 1))

    def _on_repeated(self, operation: Operation, outcome: Reply | ZraftError) -> None:
        if isinstance(outcome, Reply):
            self._history.on_found_applied(operation, outcome)
        elif isinstance(outcome, Withdrawn):
            self._history.on_found_withdrawn(operation)

    # Closing

    def maybe_end(self) -> None:
        """Some clients end their session, and write in a new one from now on."""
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
        """It is closed, unless that failed: then it expires."""
        if isinstance(outcome, Reply):
            name, resolve = (session_id, 1), encode_op(SessionOp.RESOLVE)
            self._closed[self._submit(resolve, Flag.SESSION, name)] = session_id
