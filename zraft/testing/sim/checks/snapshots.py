"""Invariants and coverage marks for snapshots.

A snapshot represents the committed log up to its index. No node may apply part of one, go back to
an older one, drop matching log entries that follow it, or acknowledge it before it is durable. The
contents are checked through the state digest, which must be equal on all nodes at the same index.
"""

lazy from collections.abc import Sequence

from zraft.core.messages import InstallSnapshotResponse
from zraft.core.model import SnapshotMeta
from zraft.core.notices import LogCompacted, Notice, SnapshotIgnored, SnapshotInstalled
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.checks.committed_log import CommittedLog
lazy from zraft.testing.sim.env.node import SimNode
lazy from zraft.testing.sim.marks import Marks

MARKS = {
    "snapshot.taken": "snapshot_taken",
    "snapshot.send_resumed": "snapshot_resumed",
    "snapshot.send_ended": "snapshot_given_up",
    "snapshot.failed": "snapshot_refused",
    "snapshot.refused": "snapshot_refused",
}
FAILURES = {"snapshot.failed", "snapshot.refused", "snapshot.damaged", "record.failed"}


class SnapshotChecks:
    """Checks installed snapshots against the committed log, and failures against disk faults."""

    def __init__(self, committed_log: CommittedLog, marks: Marks) -> None:
        self._terms = committed_log.terms
        self._reach = marks.reach

    def check_restored(
        self, node: SimNode, meta: SnapshotMeta, *, handed: int, log: Sequence[int]
    ) -> None:
        """Check a snapshot that replaces a node's state and log; `log` has the old log's terms.

        Raises:
            Violation: that undoes something, or differs from what was committed.
        """
        index, me = meta.index, node.member_id
        if index > len(self._terms) or self._terms[index - 1] != meta.term:
            raise Violation(f"{me} installs a snapshot of {meta.last_id}, never committed")
        if index <= handed:
            raise Violation(f"{me} rolls back from {handed} to a snapshot of {index}")
        if index <= len(log) and log[index - 1] == meta.term:
            raise Violation(f"{me} drops what follows {meta.last_id} in its log, for a snapshot")

    def check_repaired(self, node: SimNode, meta: SnapshotMeta, *, log: Sequence[int]) -> None:
        """Check a snapshot that replaces only the state of a node."""
        index, me = meta.index, node.member_id
        if index > min(len(log), len(self._terms)) or log[:index] != self._terms[:index]:
            raise Violation(f"{me} keeps a log that does not lead to the snapshot of {index}")
        if index < node.raft.state.applied_index:
            raise Violation(f"{me} rolls back to a snapshot of {index}")
        self._reach("repaired_by_snapshot")

    def check_answer(self, node: SimNode, answer: InstallSnapshotResponse) -> None:
        """Check that a snapshot is durable on the node that acknowledges it."""
        index, shadow = answer.last_included_index, node.shadow
        if answer.installed and shadow.terms[:index] != self._terms[:index]:
            raise Violation(f"{node.member_id} says that {index} is installed; it is not durable")

    def on_report(self, node: SimNode, event: str) -> None:
        """Count the mark for an event, and check that only a disk fault makes a write fail.

        Raises:
            Violation: a snapshot or the verified digest failed without a disk fault.
        """
        if event in FAILURES:
            if not node.crash_trigger.error:
                raise Violation(f"{node.member_id}: {event}, and nothing was wrong")
            node.crash_trigger.error = False
        mark = MARKS.get(event)
        if mark is not None:
            self._reach(mark)

    def on_notice(self, notice: Notice) -> None:
        """Count the snapshot marks for a notice from the core."""
        match notice:
            case LogCompacted():
                self._reach("log_compacted")
            case SnapshotInstalled():
                self._reach("snapshot_installed")
            case SnapshotIgnored():
                self._reach("snapshot_not_needed")
            case _:
                pass
