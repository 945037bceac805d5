"""Raises the cluster's level once every member supports the next one.

When all members, including learners, have announced a higher level to a leader in its own term, it
appends a LEVEL entry; `zraft.machine.levels` explains what that changes. A member that is down
keeps the cluster at the old level until it is back or removed: it may return with an older version
than it had.

Until then, commands of the next level are refused before they reach the log, because a member with
an older version could not apply them.
"""

from zraft.core.model import Command, EntryType
from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.machine.levels import Levelled, encode_level
from zraft.machine.replica import Replica
from zraft.node.server.members.announcements import LEVEL, Announcements


class LevelUpgrader:
    """Follows the level in force, and proposes the next one.

    With the user's classes, a `ClassUpgrader` takes its place, and raises their versions too.
    """

    def __init__(self, raft: Raft, replica: Replica, report: EventReporter) -> None:
        self.is_up_to_date = False
        """Whether nothing is left to raise. Until then, each full iteration must `maybe_raise`."""
        self.announcements = Announcements(raft.state)
        self._raft = raft
        self._replica = replica
        self._report = report
        self._seen = replica.level
        self._proposed = 0, 0  # a term, and the level that this node has appended in it

    @property
    def logged_level(self) -> int:
        """The level in force, or a higher one that this leader has appended."""
        term, proposed = self._proposed
        return max(self._replica.level.number, proposed if term == self._raft.term else 0)

    def maybe_raise(self, *, now_ms: int) -> None:
        """Append the next level if this node leads and every member can run it."""
        self._follow_replica()
        raft, leadership = self._raft, self._raft.state.leadership
        if self.is_up_to_date or leadership is None:
            return
        if not (raft.takes_proposals and raft.can_serve_reads) or leadership.leaving:
            return  # inform removed members first: an older version would stop at the entry
        common_level = self.announcements.lowest(LEVEL, now_ms, unknown=0)
        self._propose(max(common_level, self.logged_level), now_ms)

    def _follow_replica(self) -> None:
        """Report what has come into force, and find out whether anything is left to raise."""
        level = self._replica.level
        if level != self._seen:
            self._seen = level
            self._report("level.raised", to=level.number, version=level.version)
        # The release of a hold needs the members' announcements.
        is_newest = level.number >= self._raft.state.settings.level
        self.is_up_to_date = is_newest and self._replica.hold is None

    def _propose(self, level: int, now_ms: int) -> None:
        """Append a level that all members can run, unless the log has it."""
        if level > self.logged_level:
            self._proposed = self._raft.term, level
            self._raft.propose([Command(encode_level(level), EntryType.LEVEL)], now_ms=now_ms)

    def record_for_release(self, now_ms: int) -> bool:
        """Append what must precede the release of a hold; return True if nothing is left."""
        return True

    # Commands that come before their level

    def may_rise(self, now_ms: int) -> bool:
        """Return whether the level may be about to rise, so that a refusal would be premature.

        A new leader does not know the level before it has applied an entry of its own term, nor
        what the members can run before they have answered it.
        """
        replica, st = self._replica, self._raft.state
        if st.leadership is None or replica.applied.term < st.term:
            return True
        possible = self.announcements.lowest(LEVEL, now_ms, unknown=st.settings.level)
        return possible > replica.level.number

    def refusal(self, command: bytes) -> str | None:
        """Return why a command cannot be proposed yet, or None if it can."""
        machine, level = self._replica.machine, self._replica.level
        needed = machine.level_of(command) if isinstance(machine, Levelled) else 0
        if needed <= level.number:
            return None
        return (
            f"the command needs level {needed}, the cluster runs at level {level.number}:"
            " not all of its members run a version that knows it"
        )
