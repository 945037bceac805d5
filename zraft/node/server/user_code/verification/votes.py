"""Raft's commit rule, applied to results: the leader proposes its digest, and a quorum records it.

    proposal  the leader's digests that are not settled yet
    vote      a proposal that a follower has recorded, because it has computed the same
    promise   a vote without that comparison. The leader asks for it to end a tie (`ties`)
    claim     a digest that is settled. The leader's record of it is its own vote

A member never votes against its record, even after a restart with other code. Two quorums share a
voter, so each entry gets one result. Only the leader counts, and only reports of its own term. So
once all voters have answered a leader and none has a claim, no earlier vote can ever count.

The quorums before and after a change of voters need not share one. So a joint configuration lasts
until its quorum has settled the commands before it.
"""

from collections.abc import Container

from zraft.core.messages import DigestReport
from zraft.core.model import MemberId
from zraft.core.quorum import reached_by_quorum
from zraft.core.raft import Raft
from zraft.core.records import new_record
from zraft.machine.digests import DigestHistory
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.reports import Reports, compare, digest_at
from zraft.storage.settled import VerifiedDigest


class Votes:
    """Casts this node's votes, and counts those of its followers."""

    def __init__(
        self, raft: Raft, history: DigestHistory, reports: Reports, recorder: Recorder
    ) -> None:
        self._raft = raft
        self._st = raft.state
        self._history = history
        self._reports = reports
        self._recorder = recorder
        raft.limit_joint(0, now_ms=self._st.now_ms)

    def _is_free(self, settled_index: int) -> bool:
        """Return whether this node's digests are known to contradict nothing it has recorded."""
        index, _, digest = self._recorder.vote
        fits_vote = index <= settled_index or self._history.at(index) == digest
        return fits_vote and self._recorder.verified.index <= settled_index

    def drop_void_vote(self) -> None:
        """Forget a vote for an entry that a rescue has cut off the log.

        Votes are for committed entries, so no later leader puts an entry at or before that index.
        """
        (index, term, _), log = self._recorder.vote, self._st.log
        if (log.term(min(index, log.last_index)) or 0) > term:
            self._recorder.drop_vote()

    # A follower

    def cast(self, settled_index: int) -> int:
        """Vote for the leader's digests as far as they are this node's; StorageError.

        Returns:
            How far this node has to apply entries in order to compare them all.
        """
        voted_index, proposal = self._recorder.vote.index, self._reports.of_leader()
        if proposal is None or not proposal.digests:
            return voted_index
        index, _ = compare(proposal, self._history)
        if index > max(voted_index, settled_index) and self._is_free(settled_index):
            digest = proposal.digests[index - proposal.first_index]
            self._recorder.write_vote(new_record(VerifiedDigest, (index, proposal.term, digest)))
        return max(voted_index, proposal.first_index + len(proposal.digests) - 1)

    def promise(self, request: DigestReport) -> None:
        """Vote for the digest that this report asks a promise for; StorageError."""
        index, last = request.promise_index, self._recorder.vote
        digest = digest_at(request, index)
        is_new = (request.term, index) > (last.term, last.index)
        if request is self._reports.of_leader() and is_new and digest is not None:
            self._recorder.write_promise(VerifiedDigest(index, request.term, digest))
            self._reports.has_news = True

    # A leader

    def count(self, settled_index: int, promisers: Container[MemberId]) -> tuple[int, int]:
        """Return the last entry for which a quorum has this node's digest, and the last vote's."""
        st, history, last_index = self._st, self._history, self._recorder.vote.index
        votes = dict.fromkeys(st.configuration.electorate, 0)
        if st.me in promisers or self._is_free(settled_index):
            votes[st.me] = history.last_index
        for member, peer in self._reports.by_member.items():
            report = peer.report
            # A claim may have overruled its member's vote, and this node may not have reached it.
            is_open = report.vote_index > max(settled_index, report.claim_index)
            if report.term == st.term and is_open:
                last_index = max(last_index, report.vote_index)
                if history.at(report.vote_index) == report.vote_digest:
                    votes[member] = report.vote_index
        return reached_by_quorum(votes, st.configuration), last_index

    def settled_by_quorum(self, settled_index: int) -> int:
        """Return the last entry that a quorum is known to have settled."""
        st, peers = self._st, self._reports.by_member
        indices = dict.fromkeys(st.configuration.electorate, 0)
        indices |= {member: peer.report.settled_index for member, peer in peers.items()}
        return reached_by_quorum(indices | {st.me: settled_index}, st.configuration)

    def advance_change(self, settled_index: int, last_call_index: int, now_ms: int) -> bool:
        """End a joint configuration if that is due; return whether this leader waits for that."""
        st, joint = self._st, self._st.configuration
        if st.leadership is None or not joint.is_joint or st.joint_limit == joint.index:
            return False
        is_applied = self._history.last_index >= joint.index
        needed_index = min(joint.index, last_call_index)
        if is_applied and self.settled_by_quorum(settled_index) >= needed_index:
            self._raft.limit_joint(joint.index, now_ms=now_ms)
            return False
        return True
