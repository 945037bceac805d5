"""What a leader does if no quorum votes for its digest. The first row that applies decides.

    a quorum is free to vote for another one   it hands over, and is repaired
    a voter that differs has a better case     the same
    all voters have answered                   it asks all for promises
    some voters are silent                     it asks those that wait for a snapshot, or have a
                                               worse case. Otherwise all wait for the silent ones

A digest that has a vote is the best case, because a client may have seen it. The worst is that of
edited code, or of a command that has failed on its host. None of this bears on safety, because a
promise binds like any other vote. But a promise must not replace a vote that may have counted.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from zraft.core.messages import DigestReport
from zraft.core.model import NOBODY, MemberId
from zraft.core.quorum import holds_quorum
from zraft.core.state import RaftState
from zraft.machine.digests import DigestHistory
from zraft.node.server.user_code.verification.reports import Position, compare, digest_at


class Plan(NamedTuple):
    """To whom the leader hands over, or whom it asks for a promise."""

    successor: MemberId = NOBODY
    promisers: Collection[MemberId] = ()


class Tie:
    """The voters' digests, as a leader sees them."""

    def __init__(
        self,
        st: RaftState,
        history: DigestHistory,
        own: Position,
        reports: Mapping[MemberId, DigestReport],
    ) -> None:
        """`reports` are of this term. No claim may be beyond what this node has settled."""
        electorate = st.configuration.electorate
        self._st = st
        self._history = history
        self._own = own
        self._reports = {member: reports[member] for member in electorate if member in reports}
        self._groups: dict[int | None, list[MemberId]] = defaultdict(list)
        for member, report in self._reports.items():
            self._groups[digest_at(report, history.last_index)].append(member)
        self._groups.pop(None, None)
        self._agreeing = {st.me, *self._groups.pop(history.at(history.last_index), ())}
        self._differing = sorted(member for group in self._groups.values() for member in group)

    def plan(self, awaiting_snapshot: Collection[MemberId], *, has_waited: bool) -> Plan:
        """Return what to do. Without `has_waited`, a voter that is late may still decide."""
        configuration = self._st.configuration
        for group in self._groups.values():
            free = [member for member in group if self._is_free_for_own(member)]
            if holds_quorum(free, configuration):
                return self._hand_over(free)
        answered = {*self._agreeing, *self._differing}
        if not (has_waited or (self._differing and answered >= {*configuration.electorate})):
            return Plan()
        cases = self._cases()
        own_case = cases.pop(self._st.me)
        better = {member for member, case in cases.items() if case > own_case}
        if not better.isdisjoint(configuration.voters):  # one that leaves cannot take over
            return self._hand_over(better)
        willing = self._reports.keys() & awaiting_snapshot
        answered |= willing
        # After a change of members, the leader that has counted a vote may be gone.
        is_same_cluster = configuration.index <= self._own.settled_index
        if answered >= {*configuration.electorate} and is_same_cluster:
            return Plan(promisers=answered)
        # To remove a voter that is lost ends the wait for it.
        has_all = answered >= {*configuration.voters}
        willing.update(member for member, case in cases.items() if has_all or case < own_case)
        return Plan(promisers={member for member in willing if self._is_free(member)})

    def _hand_over(self, members: Collection[MemberId]) -> Plan:
        return Plan(min({*members} & {*self._st.configuration.voters}, default=NOBODY))

    def _cases(self) -> dict[MemberId, tuple[bool, bool]]:
        """Return how good the cases of this node and the differing ones are; more is better.

        Any leader must find the same order, or two would hand over to each other without end.
        """
        own, reports, history = self._own, self._reports, self._history
        first = min((compare(reports[member], history)[1] for member in self._differing), default=0)
        first = max(first, own.settled_index + 1)  # one that was outvoted differs further back
        votes = {(report.vote_index, report.vote_digest) for report in reports.values()}
        votes = {vote for vote in {*votes, (own.vote.index, own.vote.digest)} if vote[0] >= first}
        cases: dict[MemberId, tuple[bool, bool]] = {}
        for group in self._groups.values():
            report = reports[group[0]]
            has_vote = any(digest_at(report, index) == digest for index, digest in votes)
            is_sound = not all(reports[member].has_new_build for member in group)
            cases |= dict.fromkeys(group, (has_vote, is_sound))
        has_vote = any(history.at(index) == digest for index, digest in votes)
        is_shared = any(not reports[one].has_new_build for one in self._agreeing - {self._st.me})
        return cases | {self._st.me: (has_vote, is_shared or not own.loses_ties)}

    def _is_free_for_own(self, member: MemberId) -> bool:
        """Return whether a member's vote does not contradict what it computes itself."""
        report = self._reports[member]
        is_past = report.vote_index <= self._own.settled_index
        return is_past or digest_at(report, report.vote_index) == report.vote_digest

    def _is_free(self, member: MemberId) -> bool:
        """Return whether a member's vote does not contradict this node's digest."""
        index, digest = self._reports[member].vote_index, self._reports[member].vote_digest
        return index <= self._own.settled_index or self._history.at(index) == digest
