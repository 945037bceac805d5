"""Decides when a server may run quick iterations, which skip its periodic work (ADR 21).

Upkeep can wait while the term, the leader, the members, the level and the access keys stay the
same, nothing that follows from their last change is left to do, and no deadline has come.
"""

from zraft.core.model import NOBODY, Configuration, MemberId
from zraft.core.state import FAR_MS, RaftState
from zraft.machine.replica import Replica


class SteadyState:
    """What the last full iteration has found, and on which the quick iterations after it rely."""

    __slots__ = (
        "_applied_index",
        "_replica",
        "_rules",
        "_st",
        "_standing",
        "apply_ms",
        "has_ended",
        "position",
        "upkeep_ms",
    )

    def __init__(self, st: RaftState, replica: Replica) -> None:
        self._st = st
        self._replica = replica
        self._standing: tuple[int, MemberId, Configuration] | None = None
        self._rules: tuple[int, int] | None = None
        self._applied_index = 0
        self.has_ended = True
        """Whether the next iteration must be a full one. Whatever leaves upkeep to do sets this."""
        self.position = 0
        """Grows by one for each entry that is appended, and for each that is applied."""
        self.upkeep_ms: int | None = None
        """The first deadline of the upkeep; None if it may have moved."""
        self.apply_ms = FAR_MS
        """When a follower must apply the entries that it has let wait."""

    def begin(self, *, is_calm: bool) -> bool:
        """Allow quick iterations if the core is steady and the rest `is_calm`; return if so."""
        st, replica = self._st, self._replica
        configuration = st.configurations.newest
        is_steady = (
            is_calm
            and st.leader_id != NOBODY
            and configuration.index <= st.commit_index
            and replica.applied.term == st.term  # only then does a leader propose its settings
            and replica.hold is None
        )
        self._standing = st.term, st.leader_id, configuration
        self._rules = replica.level.number, replica.keys.digest
        self.position = st.log.last_index + st.applied_index
        self._applied_index = st.applied_index
        self.has_ended, self.upkeep_ms, self.apply_ms = not is_steady, None, FAR_MS
        return is_steady

    def is_outdated(self) -> bool:
        """Return whether the term, the leader or the members have changed since `begin`."""
        st = self._st
        return self._standing != (st.term, st.leader_id, st.configurations.newest)

    def follow_log(self) -> None:
        """Note what a quick iteration has appended and applied. Only applying makes upkeep due."""
        st, replica = self._st, self._replica
        self.position = st.log.last_index + st.applied_index
        if st.applied_index != self._applied_index:
            self._applied_index, self.upkeep_ms = st.applied_index, None
            rules = replica.level.number, replica.keys.digest
            if rules != self._rules or replica.hold is not None:
                self.has_ended = True
