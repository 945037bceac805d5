"""Checks that a member acts only on a quorum of its current configuration.

Raft has one rule for every decision: it takes a majority of the voters of the newest configuration
in the member's log, and of both sets of voters while that is joint (Raft §6). Learners have no say
(thesis §4.2.1). Less than that need not overlap with another member's quorum. To demand more is
safe, but stops a cluster that Raft keeps available. So each count has exactly one right result,
which is computed here without the core's arithmetic. `lemmas.check_step` has checked that the
member's configuration is the newest in its log.

These checks trust a member's record of who has answered. They see what no client could while the
clock stands still: a wrong pre-vote, lease or CheckQuorum, and a decision that is not taken.
`lemmas` and `history` check votes, commits and reads against what the other members really did.
"""

from collections.abc import Sequence
from copy import deepcopy

from zraft.core import leases
from zraft.core.messages import RequestVote
from zraft.core.model import MemberId, Role
from zraft.core.notices import ElectionStarted, ElectionWon
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.core.state import ElectionAttempt, Leadership, RaftState
from zraft.testing.rafttest.notation import configuration_text
from zraft.testing.rafttest.views import is_quorum, members_text


def check(raft: Raft, readys: Sequence[Ready]) -> None:
    """Check a member that has just handled all its Readys, which were these."""
    st = raft.state
    if st.configuration.index == 0 and not st.configuration.learners:
        return  # so far there is only one set of members that it could count
    if st.attempt is not None:
        _check_election(st, st.attempt, readys)
    if st.leadership is not None:
        _check_reads(st, st.leadership)
        _check_lease(st, st.leadership)
        _check_contacts(raft, st.leadership)


def _check_count(st: RaftState, what: str, members: set[MemberId], *, is_enough: bool) -> None:
    assert is_enough == is_quorum(members, st.configuration), (
        f"a wrong count for {what}: {st.me} takes {members_text(members)} for"
        f" {'a' if is_enough else 'no'} quorum ({configuration_text(st.configuration)})"
    )


def _check_election(st: RaftState, attempt: ElectionAttempt, readys: Sequence[Ready]) -> None:
    """Check an attempt that is undecided, and the pre-vote that has led to it.

    Only a follower takes entries, so the configuration is still the one in which both began.
    """
    is_pre_vote = st.role is Role.PRE_CANDIDATE
    granted = {voter for voter, is_granted in attempt.votes.items() if is_granted}
    _check_count(st, "a pre-vote" if is_pre_vote else "a vote", granted, is_enough=False)
    for ready in readys:
        for notice in ready.notices:
            if isinstance(notice, ElectionWon) and notice.term == attempt.vote_term:
                _check_count(st, "a pre-vote", {*notice.votes}, is_enough=True)
            elif isinstance(notice, ElectionStarted) and notice.term == attempt.vote_term:
                _check_requests(st, ready)


def _check_requests(st: RaftState, ready: Ready) -> None:
    """Check that an attempt asks every voter: any of them may be needed for a quorum."""
    sent = (*ready.messages, *ready.messages_after_persist)
    asked = {message.dst for message in sent if isinstance(message, RequestVote)}
    left_out = {*st.configuration.voters, *st.configuration.outgoing} - asked - {st.me}
    assert not left_out, (
        f"a voter is not asked: {st.me} campaigns without {members_text(left_out)}"
        f" ({configuration_text(st.configuration)})"
    )


def _check_reads(st: RaftState, leadership: Leadership) -> None:
    """Check that a read whose index is committed waits only because it lacks a quorum."""
    for read in leadership.pending_reads:
        if read.index <= st.commit_index:
            peers = leadership.progress.values()
            answered = {one.peer for one in peers if one.acked_round >= read.round}
            _check_count(st, "a read", answered | {st.me}, is_enough=False)


def _check_lease(st: RaftState, leadership: Leadership) -> None:
    """Check that a lease rests on the promises of a quorum, which any successor would need."""
    if not st.settings.lease or leadership.sent_timeout_now:
        return
    if st.commit_index >= leadership.noop_index:
        peers = leadership.progress.values()
        promised = {one.peer for one in peers if one.lease_until_ms > st.now_ms}
        has_lease = leases.lease_index(st) is not None
        _check_count(st, "a lease", promised | {st.me}, is_enough=has_lease)


def _check_contacts(raft: Raft, leadership: Leadership) -> None:
    """Check that a leader would pass CheckQuorum now if, and only if, it has heard a quorum."""
    st = raft.state
    since_ms = st.now_ms - st.settings.election_max_ms
    heard = {one.peer for one in leadership.progress.values() if one.alive_ms > since_ms}
    if not st.settings.check_quorum or len(heard) == len(leadership.progress):
        return
    # The timer runs on a copy, which spares the search a move.
    twin = deepcopy(raft, {id(shared): shared for shared in (st.random, st.codec, st.settings)})
    assert twin.state.leadership is not None
    twin.state.leadership.check_quorum_ms = st.now_ms
    twin.on_timer(now_ms=st.now_ms, inbox_empty=True)
    _check_count(st, "CheckQuorum", heard | {st.me}, is_enough=twin.role is Role.LEADER)
