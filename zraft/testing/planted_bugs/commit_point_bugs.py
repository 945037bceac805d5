"""Planted bugs in what a member remembers of commits. `catalog` names them."""

from collections.abc import Iterable

from zraft.core.log import NOTHING
from zraft.core.messages import AppendEntries, InstallSnapshot, TermStart
from zraft.core.model import NOBODY, EntryId, MemberId
from zraft.core.state import RaftState
from zraft.node.server.members.commit_point import CommitPoint
from zraft.node.server.members.rollbacks import DataLossGuard
from zraft.node.server.members.watermarks import WatermarkTable

_init, _learn, _learn_holds = CommitPoint.__init__, CommitPoint.learn, WatermarkTable._learn_holds


def find_nothing(*_arguments: object, **_named: object) -> int:
    """Skip a step, or find no reason to object."""
    return 0


def start_unbound(
    self: CommitPoint, st: RaftState, _: EntryId, starts: Iterable[TermStart]
) -> None:
    """Forget at a restart what was committed."""
    _init(self, st, NOTHING, starts)


def advance_in_any_term(self: CommitPoint) -> bool:
    """Record a commit before the term in which it became known is durable."""
    old, st = self.entry, self._st
    self.entry = max(old, self._entry_at(min(st.commit_index, st.log.persisted_index)))
    return self.entry != old


def learn_without_leaders(self: CommitPoint, starts: Iterable[TermStart]) -> bool:
    """Tell terms apart by their numbers alone."""
    return _learn(self, [start._replace(leader=NOBODY) for start in starts])


def judge_any_leader(self: DataLossGuard, m: AppendEntries | InstallSnapshot, now_ms: int) -> None:
    """Stop also for a leader of an earlier term."""
    if entry := self.table.commit_point.check_message(m):
        self._stop_for(m, entry, now_ms)


def credit_own_commit(self: WatermarkTable, member: MemberId, index: int) -> None:
    """Credit the leader with no more than this follower has."""
    _learn_holds(self, member, min(index, self._st.commit_index))
