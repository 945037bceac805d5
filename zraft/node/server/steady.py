"""When a server may run quick turns, which leave out the upkeep (docs/adr/0021).

Upkeep can wait while the term, the leader and the members stay the same, nothing that follows from
their last change is left to do, and no deadline has come.
"""

from __future__ import annotations

from zraft.core.model import NOBODY, Configuration, MemberId
from zraft.core.state import RaftState


class SteadyState:
    """What the last full turn has found, and on which the quick turns after it rely."""

    __slots__ = ("_st", "_standing", "has_ended", "log_deadline_ms")

    def __init__(self, st: RaftState) -> None:
        self._st = st
        self._standing: tuple[int, MemberId, Configuration] | None = None
        self.has_ended = True
        """Whether the next turn must be a full one. Whatever leaves upkeep to do sets this."""
        self.log_deadline_ms: int | None = None
        """The first deadline that is not a request's; None if it may have moved."""

    def begin(self, *, is_calm: bool) -> bool:
        """Allow quick turns if the core is steady and the rest `is_calm`; return whether so."""
        st = self._st
        configuration = st.configurations.newest
        is_steady = is_calm and st.leader_id != NOBODY and configuration.index <= st.commit_index
        self._standing = st.term, st.leader_id, configuration
        self.has_ended, self.log_deadline_ms = not is_steady, None
        return is_steady

    def is_outdated(self) -> bool:
        """Return whether the term, the leader or the members have changed since `begin`."""
        st = self._st
        return self._standing != (st.term, st.leader_id, st.configurations.newest)
