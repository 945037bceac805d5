"""A cluster of bare cores that also runs the explorer's checks, so that its findings replay.

These checks assume that every message was sent by a member, and that every entry was proposed.
Tests that inject messages or write disks use a plain `CoreCluster`.
"""

from typing import Any

from zraft.core.model import MemberId
from zraft.testing.rafttest import counts, lemmas
from zraft.testing.rafttest.core_cluster import Member
from zraft.testing.rafttest.history import History, Reads, after_step
from zraft.testing.rafttest.sending import CheckedSenders
from zraft.testing.rafttest.views import View, view_of


def take_reads(member: Member, begun: tuple[int, ...]) -> Reads:
    """Return what became of a member's reads since the last call."""
    reads = Reads(begun, tuple(member.reads), tuple(member.aborted_reads))
    member.reads, member.aborted_reads = [], []
    return reads


class StrictCluster(CheckedSenders):
    """Checks `history` and `lemmas` after every call, `counts` after a flush."""

    def __init__(self, members: int, **options: Any) -> None:
        """Take the arguments of `CoreCluster`."""
        super().__init__(members, **options)
        self._history = History()
        self._views: dict[MemberId, View] = {i: view_of(one) for i, one in self.members.items()}

    def read(self, member_id: MemberId) -> int | None:
        """Start a linearizable read; return its id, or None if no leader is known."""
        read_id = super().read(member_id)
        if read_id is not None:
            self.members[member_id].read_floors[read_id] = 0  # the history says more about it
            self._observe(member_id, begun=(read_id,))
        return read_id

    def flush(self, member_id: MemberId) -> Any:
        """Handle every Ready of one member, after which its memory must equal its disk."""
        handled = super().flush(member_id)
        self._observe(member_id)
        counts.check(self.raft(member_id), handled)
        return handled

    def _check(self, member_id: MemberId) -> None:
        if self.members[member_id].raft is not None:
            self._observe(member_id)
        super()._check(member_id)

    def _observe(self, member_id: MemberId, begun: tuple[int, ...] = ()) -> None:
        member, base = self.members[member_id], self.configuration
        view = view_of(member)
        lemmas.check_step(self._views[member_id], view, base)
        self._views[member_id] = view
        self._history = after_step(self._history, view, take_reads(member, begun), base)
        lemmas.check_cluster([*self._views.values()], self._history.committed, base)
