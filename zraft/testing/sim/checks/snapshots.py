"""What must hold for snapshots, and which of their situations a run has reached.

A snapshot represents the canon up to its index. No node may apply part of it, go back to an older
one, drop the entries after it in a log that agrees, or say that it is installed before it is
durable. The digest, which must be equal on all nodes at the same index, shows that its state is
right.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.core.messages import InstallSnapshotResponse
from zraft.core.model import SnapshotMeta
from zraft.core.notices import LogCompacted, Notice, SnapshotIgnored, SnapshotInstalled
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from collections.abc import Sequence

    from zraft.testing.sim.checks.committed_log import Canon
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.marks import Marks

MARKS = {
    "snapshot.taken": "snapshot_taken",
    "snapshot.send_resumed": "snapshot_resumed",
    "snapshot.send_ended": "snapshot_given_up",
    "snapshot.failed": "snapshot_refused",
    "snapshot.refused": "snapshot_refused",
}
FAILURES = {"snapshot.failed", "snapshot.refused", "snapshot.damaged"}


class SnapshotWatch:
    """See the module."""

    def __init__(self, canon: Canon, marks: Marks) -> None:
        self._terms = canon.terms
        self._reach = marks.reach

    def check_restored(
        self, node: SimNode, meta: SnapshotMeta, *, handed: int, log: Sequence[int]
    ) -> None:
        """A node's state and log are replaced; `log` are the terms that its log had.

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

    def check_answer(self, node: SimNode, answer: InstallSnapshotResponse) -> None:
        """A node says that it has everything up to an index: it must be durable there."""
        index, shadow = answer.last_included_index, node.shadow
        if answer.installed and shadow.terms[:index] != self._terms[:index]:
            raise Violation(f"{node.member_id} says that {index} is installed; it is not durable")

    def on_report(self, node: SimNode, event: str) -> None:
        """A node reported an event. Snapshots fail only because of a disk fault.

        Raises:
            Violation: one failed without it.
        """
        if event in FAILURES:
            if not node.fuse.error:
                raise Violation(f"{node.member_id}: {event}, and nothing was wrong")
            node.fuse.error = False
        mark = MARKS.get(event)
        if mark is not None:
            self._reach(mark)

    def on_notice(self, notice: Notice) -> None:
        """The core reported a fact."""
        match notice:
            case LogCompacted():
                self._reach("log_compacted")
            case SnapshotInstalled():
                self._reach("snapshot_installed")
            case SnapshotIgnored():
                self._reach("snapshot_not_needed")
            case _:
                pass
