"""A reference model of client sessions (Raft thesis §6.3).

The first committed entry with a given request id executes the command, if its session is open and
has not expired by log time. Later entries with that id do not, nor does one that was sent before
its client gave up a write, once a command from after that has been executed. A resolution is final:
a command that has not been executed is withdrawn and never will be. The model has no snapshots,
sweeps or limits, because the optimizations of the production table must not change its answers.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from zraft.core.model import EntryType
from zraft.machine.levels import WITH_GIVEN_UP
from zraft.machine.session_ops import SessionOp, WriteOutcome, decode_op, decode_terms
from zraft.protocol.entries import Entry
from zraft.protocol.request_ids import WriteId
from zraft.testing.sim.marks import Marks


class ExpectedResolution(NamedTuple):
    """The expected answer to a resolve request; `index` is where the write was executed."""

    name: WriteId
    fate: WriteOutcome
    index: int = 0  # type: ignore[assignment]  # a field, not tuple.index


@dataclass(slots=True)
class ModelSession:
    """A session, according to the entries so far."""

    ttl_ms: int
    used_ms: int
    ack_below: int = 1
    executed: dict[int, int] = field(default_factory=dict)  # log index by sequence number
    withdrawn: set[int] = field(default_factory=set)
    given_up: int = 0
    predecessor: ModelSession | None = None

    def note_given_up(self, count: int) -> None:
        """Record how many writes the client has given up, also in its earlier sessions."""
        self.given_up = max(self.given_up, count)
        if self.predecessor is not None:
            self.predecessor.note_given_up(count)

    def resolve(self, name: WriteId) -> ExpectedResolution:
        """Return the fate of a write, and withdraw it if it was not executed."""
        sequence = name[1]
        if sequence < self.ack_below:
            return ExpectedResolution(name, WriteOutcome.FORGOTTEN)
        if sequence in self.executed:
            return ExpectedResolution(name, WriteOutcome.APPLIED, self.executed[sequence])
        self.withdrawn.add(sequence)
        return ExpectedResolution(name, WriteOutcome.WITHDRAWN)


class SessionModel:
    """Decides which commands execute. It must be given all committed entries in order."""

    def __init__(self, marks: Marks) -> None:
        self._marks = marks
        self._sessions: dict[int, ModelSession] = {}
        self.level = 1
        self.resolutions: dict[int, ExpectedResolution] = {}
        """The expected answer to each resolve entry, by its index."""

    def on_session_entry(self, index: int, entry: Entry) -> None:
        """Handle an entry about a session."""
        assert entry.type == EntryType.SESSION
        op, numbers = decode_op(entry.body)
        if op is SessionOp.OPEN:
            ttl_ms = decode_terms(numbers).ttl_ms
            opened = self._sessions[index] = ModelSession(ttl_ms, entry.log_time_ms)
            if self.level >= WITH_GIVEN_UP:
                opened.predecessor = self._sessions.get(entry.session)
            return
        session = self._use(entry)
        if session is None:
            return
        if op is SessionOp.CLOSE:
            self._marks.reach("session_closed")
            del self._sessions[entry.session]
        elif op is SessionOp.RESOLVE:
            self.resolutions[index] = session.resolve((entry.session, entry.sequence))

    def _use(self, entry: Entry) -> ModelSession | None:
        """Return an entry's session and refresh it; None if it is closed or has expired."""
        session = self._sessions.get(entry.session)
        if session is None or entry.log_time_ms - session.used_ms >= session.ttl_ms:
            self._sessions.pop(entry.session, None)
            return None
        session.used_ms = entry.log_time_ms
        return session

    def executes(self, index: int, entry: Entry) -> bool:
        """Handle a command; return whether to execute it."""
        if not entry.session:
            return True
        session = self._use(entry)
        if session is None:
            self._marks.reach("expired_in_log")
            return False
        session.ack_below = max(session.ack_below, entry.ack_below)
        if entry.sequence in session.executed:
            self._marks.reach("repeated_in_log")
            return False
        if entry.sequence in session.withdrawn:
            self._marks.reach("withdrawn_in_log")
            return False
        if entry.sequence < session.ack_below:
            return False
        if self.level >= WITH_GIVEN_UP and entry.ack_below:
            if entry.given_up < session.given_up:
                return False
            session.note_given_up(entry.given_up)
        session.executed[entry.sequence] = index
        return True
