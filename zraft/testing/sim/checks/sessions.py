"""What the log says about sessions, according to a model that contains only the rule (thesis §6.3).

The first committed entry of a named command executes it, if its session is open and has not expired
by log time. No other entry does. If a client asks what became of a command, the answer is final:
one that was not executed is withdrawn, and never will be. The model has no snapshots, no sweeps and
no limits, because what makes the production table fast and small must not change its answers.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from zraft.core.model import EntryType
from zraft.machine.session_ops import Fate, SessionOp, decode_op, decode_terms
from zraft.protocol.entries import Entry
from zraft.protocol.request_ids import Name
from zraft.testing.sim.marks import Marks


class Word(NamedTuple):
    """The state of a write from one entry on; `index` is where it was executed."""

    name: Name
    fate: Fate
    index: int = 0  # type: ignore[assignment]  # a field, not tuple.index


@dataclass(slots=True)
class ModelSession:
    """A session, according to the entries so far."""

    ttl_ms: int
    used_ms: int
    ack_below: int = 1
    executed: dict[int, int] = field(default_factory=dict)  # sequences, with the index
    withdrawn: set[int] = field(default_factory=set)

    def resolve(self, name: Name) -> Word:
        """Say what became of a write, and withdraw one that was not executed."""
        sequence = name[1]
        if sequence < self.ack_below:
            return Word(name, Fate.FORGOTTEN)
        if sequence in self.executed:
            return Word(name, Fate.APPLIED, self.executed[sequence])
        self.withdrawn.add(sequence)
        return Word(name, Fate.WITHDRAWN)


class SessionModel:
    """See the module. Entries arrive in order."""

    def __init__(self, marks: Marks) -> None:
        self._marks = marks
        self._sessions: dict[int, ModelSession] = {}
        self.words: dict[int, Word] = {}
        """The right answer for each entry that asks, by its index."""

    def on_session_entry(self, index: int, entry: Entry) -> None:
        """Handle an entry about a session."""
        assert entry.type == EntryType.SESSION
        op, numbers = decode_op(entry.body)
        if op is SessionOp.OPEN:
            ttl_ms = decode_terms(numbers).ttl_ms
            self._sessions[index] = ModelSession(ttl_ms, entry.log_time_ms)
            return
        session = self._use(entry)
        if session is None:
            return
        if op is SessionOp.CLOSE:
            self._marks.reach("session_closed")
            del self._sessions[entry.session]
        elif op is SessionOp.RESOLVE:
            self.words[index] = session.resolve((entry.session, entry.sequence))

    def _use(self, entry: Entry) -> ModelSession | None:
        """Return an entry's session, which counts as a use; None if it has ended."""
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
        session.executed[entry.sequence] = index
        return True
