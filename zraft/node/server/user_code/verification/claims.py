"""Compares a node's digests with the *claims*: those that a member has settled.

An entry has only one claim, so a node whose digest differs has to give way. It first waits a moment
for the digests before that claim, which show the command. It waits a second if the claim may be
wrong itself: a follower settles the store's entries without a quorum.
"""

from typing import NamedTuple

from zraft.core.model import MemberId
from zraft.core.state import RaftState
from zraft.machine.digests import DigestHistory
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.reports import WAIT_POLLS, Claim, Reports, compare

GIVE_WAY_POLLS = 3


class Objection(NamedTuple):
    """A claim that differs from this node's digest. The least one is the most urgent."""

    patience_polls: int
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    member: MemberId


class Claims:
    """What the last comparison has found. An objection stands until its entry is settled."""

    def __init__(
        self, st: RaftState, history: DigestHistory, reports: Reports, recorder: Recorder
    ) -> None:
        self.ahead: dict[Claim, Objection] = {}
        """The claims that this node has yet to reach, and what each means if it differs."""
        self.objection: Objection | None = None
        self._st = st
        self._history = history
        self._reports = reports
        self._recorder = recorder
        self._polls = 0  # for which an objection has stood

    def compare(self, settled_index: int, goal: Claim | None) -> int:
        """Return the last entry that is settled by an equal claim, or else `settled_index`."""
        history, claims = self._history, self._collect(settled_index)
        if goal in self.ahead:  # its member has moved on
            claims.setdefault(goal, self.ahead[goal])
        objections = [] if self.objection is None else [self.objection]
        self.ahead = {}
        for claim, objection in claims.items():
            digest = history.at(claim.index)
            if digest is None:
                if claim.index > history.last_index:
                    self.ahead[claim] = objection
            elif digest == claim.digest:
                settled_index = max(settled_index, claim.index)
            else:
                objections.append(objection)
        if objections:
            standing = (one for one in objections if one.index > settled_index)
            self.objection = min(standing, default=None)
        return settled_index

    def _collect(self, settled_index: int) -> dict[Claim, Objection]:
        st = self._st
        claims: dict[Claim, Objection] = {}
        for member, peer in self._reports.by_member.items():
            report = peer.report
            if report.claim_index <= settled_index:
                continue
            found = [(Claim(report.claim_index, report.claim_digest), True)]
            if report.first_index <= report.settled_index:  # it has answered a question
                last = report.first_index + len(report.digests) - 1
                index = min(last, report.settled_index, self._history.last_index)
                if index >= report.first_index:
                    digest = report.digests[index - report.first_index]
                    found.append((Claim(index, digest), member == st.leader_id))
            for claim, is_certain in found:
                one = Objection(GIVE_WAY_POLLS if is_certain else WAIT_POLLS, claim.index, member)
                claims[claim] = min(one, claims.get(claim, one))
        index, _, digest = self._recorder.verified
        if index > settled_index:
            claims[Claim(index, digest)] = Objection(0, index, st.me)
        return claims

    @property
    def forbid_votes(self) -> bool:
        """Whether this node's digests are certainly not the settled ones."""
        return self.objection is not None and self.objection.patience_polls < WAIT_POLLS

    def count_poll(self) -> None:
        """Use up a part of the wait."""
        self._polls = 0 if self.objection is None else self._polls + 1

    def must_give_way(self) -> bool:
        """Return whether an objection has stood for long enough."""
        return self.objection is not None and self._polls >= self.objection.patience_polls

    def locate_objection(self, settled_index: int) -> tuple[MemberId, int, int]:
        """Return whose claim it is, and the first and the last entry that may be its cause."""
        assert self.objection is not None
        _, last, member = self.objection
        if (peer := self._reports.by_member.get(member)) is not None:
            equal_index, other_index = compare(peer.report, self._history)
            if settled_index < other_index <= last:
                return member, max(settled_index, equal_index) + 1, other_index
        return member, settled_index + 1, last
