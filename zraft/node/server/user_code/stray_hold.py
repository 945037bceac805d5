"""Handles a deploy's hold on a node that runs none of the user's code.

Other members may have loaded a class, and begun a hold, before that class has entered the log. This
node then has nothing to hold, but a deploy waits for its compaction, and as a leader it must be
able to end the hold. It gets this part when it first applies a hold, or an operator asks for one.
"""

from collections.abc import Iterator

import msgspec

from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.machine.replica import Replica
from zraft.node.server.hooks import IterationHooks
from zraft.node.server.members.levels import LevelUpgrader
from zraft.node.server.snapshots.snapshotter import Snapshotter
from zraft.node.server.user_code.forced_compaction import ForcedCompaction
from zraft.node.server.user_code.holds import Holds
from zraft.protocol.node import NodeStatus


class StrayHold(IterationHooks):
    """Follows holds, and does nothing else for the user's code."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        levels: LevelUpgrader,
        snapshots: Snapshotter,
        report: EventReporter,
    ) -> None:
        compaction = ForcedCompaction(raft, replica, snapshots)
        self.holds = Holds(raft, replica, levels, compaction, report, None)
        self._replica = replica
        self._snapshots = snapshots

    def settled_index(self) -> int:
        """Return the applied index: the store's results need no check."""
        return self._replica.applied.index

    def next_deadline_ms(self) -> int:
        """Return when the compaction takes its next step."""
        return self.holds.compaction.due_ms

    def extend_status(self, status: NodeStatus, now_ms: int) -> NodeStatus:
        """Add the hold."""
        return msgspec.structs.replace(status, hold=self.holds.status(now_ms))

    def upkeep(self, now_ms: int) -> bool:
        """Follow the hold, and end it if that is due."""
        return self.holds.work(now_ms)

    def wants_last_snapshot(self) -> bool:
        """Return whether a hold has begun since the newest snapshot."""
        return not self._snapshots.covers(self._hold_index())

    def save_at_stop(self, now_ms: int) -> Iterator[int]:
        """Take a snapshot that covers the hold."""
        return self._snapshots.save_through(self._hold_index(), now_ms)

    def _hold_index(self) -> int:
        return 0 if self._replica.hold is None else self._replica.hold.index
