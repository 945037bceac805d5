"""Decides how far a node may apply entries.

The node applies a slice of entries and waits until they are settled. That costs a round trip, and
gives snapshots and commits a moment at which all of the state is settled. If a member has settled
further, the node goes on up to that member's claim instead.
"""

from collections.abc import Callable, Iterable

from zraft.core.model import EntryType
from zraft.machine.replica import Replica
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.reports import WAIT_POLLS, WINDOW, Claim
from zraft.protocol.entries import Entry


class ApplyLimit:
    """Defers the entries that have to wait until those before them are settled."""

    def __init__(
        self, replica: Replica, recorder: Recorder, has_one_build: Callable[[], bool]
    ) -> None:
        self.index = 0
        """The last entry that may be applied."""
        self.goal: Claim | None = None
        """The claim that this node applies entries up to."""
        self.blocked_polls = 0
        """For how many polls a migration has waited; 0 if none does."""
        self._replica = replica
        self._recorder = recorder
        self._has_one_build = has_one_build

    def admit(self, entries: list[Entry], *, is_settled: bool) -> int:
        """Return how many of the next entries may be applied now."""
        applied_index = self._replica.applied.index
        durables = self._replica.durables
        if is_settled:
            self.index = max(self.index, applied_index + WINDOW)
        elif durables and durables.has_open_groups and applied_index < self.index:
            needs_commit = entries[0].type == EntryType.LEVEL or durables.has_open_migration
            if needs_commit and not self._commit_unsettled():
                self.index = applied_index
        return max(0, self.index - applied_index)

    def _commit_unsettled(self) -> bool:
        """Commit before or after a migration, if the entries can be checked only later.

        A migration is a group of its own, so it waits until the group before it is settled, and
        the next command waits for it in turn. But the members that have settled further may no
        longer know their digests here. The rows are then stored unchecked. Nothing is answered from
        them before a later digest is equal.
        """
        if self.goal is None or not (self.blocked_polls > WAIT_POLLS or self._has_one_build()):
            self.blocked_polls = self.blocked_polls or 1
            return False
        assert self._replica.durables is not None
        self._recorder.note_unchecked(self._replica.applied.index)
        self.blocked_polls = 0
        self._replica.durables.commit()
        return True

    def choose_goal(self, claims_ahead: Iterable[Claim], target_index: int) -> None:
        """Let this node apply entries up to the nearest claim, or else up to the target.

        It keeps that goal while the claims move on. Otherwise a node that stays far behind under
        load would never reach one, and would neither commit nor take a snapshot.
        """
        applied_index = self._replica.applied.index
        nearest = min(claims_ahead, default=None)
        goal = self.goal
        if goal is None or nearest is None or not applied_index < goal.index <= nearest.index:
            goal = self.goal = nearest
        self.index = max(applied_index, target_index) if goal is None else goal.index
