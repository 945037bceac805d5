"""Leader election: pre-votes, votes and leader stickiness (Raft §5.2, §5.4.1; thesis §4.2.3, §9.6).

PreVote, CheckQuorum and leader stickiness belong together, and are all on by default. PreVote keeps
a node that was cut off from raising the term. CheckQuorum makes a leader without a quorum step
down. With stickiness, nodes that hear from a leader ignore other nodes' elections. Used alone, each
of them can leave some partially connected cluster without a leader permanently; together they
cannot (see Cloudflare 2020).

An election starts after a timeout, or earlier if the leader's process is gone (`zraft.core.hints`).
"""

from zraft.core import hints, leases, roles
from zraft.core.messages import RequestVote, RequestVoteResponse
from zraft.core.model import NOBODY, MemberId, Reason, Role
from zraft.core.notices import (
    ElectionLost,
    ElectionStarted,
    ElectionWon,
    VoteDenied,
    VoteGranted,
)
from zraft.core.quorum import VoteResult, vote_result
from zraft.core.state import RaftState


def start(st: RaftState, reason: Reason) -> None:
    """Start an attempt: with a pre-vote, or with the vote itself if pre-votes are off."""
    if leases.is_promised(st):  # before a restart, when its timeout was longer
        roles.reset_election_timer(st)
    elif st.settings.pre_vote:
        start_pre_vote(st, reason)
    else:
        start_vote(st, reason)


def start_pre_vote(st: RaftState, reason: Reason) -> None:
    """Ask all voters whether they would vote for this node in the next term."""
    _report_lost(st, Reason.TIMEOUT)
    roles.become_pre_candidate(st, reason)
    st.notices.append(ElectionStarted(st.term + 1, True, reason))
    ask_for_votes(st)
    maybe_finish(st)  # a single voter has won already


def start_vote(st: RaftState, reason: Reason) -> None:
    """Run for election in the next term. The node's own vote counts after the sync, in `advance`.

    With `reason` "transfer", the leader asked for this election, and the vote requests say so.
    """
    if reason is not Reason.PRE_VOTE_WON:
        _report_lost(st, Reason.TIMEOUT)
    assert reason is Reason.TRANSFER or not leases.is_promised(st), "votes in spite of its promise"
    roles.become_candidate(st, reason)
    st.notices.append(ElectionStarted(st.term, False, reason))
    ask_for_votes(st)


def ask_for_votes(st: RaftState) -> None:
    """Send a request to every voter that has not granted its vote, in parallel (Raft §5.1).

    This includes voters that refused: their last contact with the leader may have been slightly
    later than this node's.
    """
    attempt = st.attempt
    assert attempt is not None
    pre_vote = st.role is Role.PRE_CANDIDATE
    last = st.log.last_id
    for peer in st.voting_peers:
        if not attempt.votes.get(peer, False):
            st.send(
                RequestVote(
                    st.me,
                    peer,
                    st.term,
                    pre_vote,
                    attempt.vote_term,
                    last.index,
                    last.term,
                    attempt.transfer,
                )
            )
    attempt.resend_ms = st.now_ms + st.settings.heartbeat_ms


def _report_lost(st: RaftState, reason: Reason) -> None:
    """Report that the current attempt, if any, ended without a quorum."""
    attempt = st.attempt
    if attempt is None:
        return
    votes = tuple(sorted(peer for peer, granted in attempt.votes.items() if granted))
    elapsed_ms = st.now_ms - attempt.started_ms
    pre_vote = st.role is Role.PRE_CANDIDATE
    st.notices.append(
        ElectionLost(attempt.vote_term, pre_vote, votes, st.quorum, elapsed_ms, reason)
    )


def step_down(
    st: RaftState, term: int, *, leader: MemberId, reason: Reason, peer: MemberId
) -> None:
    """Become a follower, and report the attempt that this ends, if any."""
    _report_lost(st, Reason.HIGHER_TERM if term > st.term else reason)
    roles.become_follower(st, term, leader=leader, reason=reason, peer=peer)


def maybe_finish(st: RaftState) -> None:
    """Change the role once the votes decide the attempt."""
    attempt = st.attempt
    if attempt is None:
        return
    result = vote_result(attempt.votes, st.configuration)
    if result is VoteResult.LOST:
        # The voters may have refused because the known leader is alive, so keep it.
        step_down(st, st.term, leader=st.leader_id, reason=Reason.REFUSED, peer=NOBODY)
    elif result is VoteResult.WON:
        pre_vote = st.role is Role.PRE_CANDIDATE
        votes = tuple(sorted(peer for peer, granted in attempt.votes.items() if granted))
        elapsed_ms = st.now_ms - attempt.started_ms
        st.notices.append(ElectionWon(attempt.vote_term, pre_vote, votes, st.quorum, elapsed_ms))
        if pre_vote:
            start_vote(st, Reason.PRE_VOTE_WON)
        else:
            roles.become_leader(st)


def is_leader_alive(st: RaftState) -> bool:
    """Return whether this node sticks to its leader (thesis §4.2.3).

    It does if it is the leader itself, or if it heard from the leader within the *minimum* election
    timeout and has no peer-down hint for it.
    """
    if st.role is Role.LEADER:
        return True
    if st.leader_id == NOBODY or st.leader_contact_ms is None:
        return False
    if st.hint is not None and st.hint.leader == st.leader_id:
        return False
    return st.now_ms - st.leader_contact_ms < st.election_min_ms


def _refusal(st: RaftState, m: RequestVote) -> str | None:
    """Return why to refuse this vote or pre-vote, or None to grant it. Adopt the term first."""
    if m.vote_term < st.term or (m.pre_vote and m.vote_term == st.term):
        # A pre-vote asks about a term that has not begun, so the current one is too old for it.
        return "stale_term"
    if st.role is Role.LEADER:
        return "is_leader"
    if not m.pre_vote and st.voted_for not in (NOBODY, m.src):
        # One vote per term: any two majorities share a voter, so at most one candidate wins.
        return "already_voted"
    if not st.log.is_up_to_date(m.last_log_index, m.last_log_term):
        # The election restriction (Raft §5.4.1): each committed entry is on a voter of every
        # majority, so a candidate that lacks one cannot be elected.
        return "log_behind"
    if m.last_log_index < st.least_commit:
        return "log_behind"  # it could win only with the vote of a member that has lost data
    return None


def _is_repeated(st: RaftState, m: RequestVote) -> bool:
    """Return whether this is a repeated request for a vote that this node has already granted."""
    return not m.pre_vote and m.vote_term == st.term and st.voted_for == m.src


def on_request_vote(st: RaftState, m: RequestVote) -> None:
    """Vote at most once per term, for a log that is up to date; always answer.

    A node that hears from a leader, or that is bound by a lease promise, does not vote and does not
    adopt the higher term (thesis §4.2.3), unless the leader itself asked for the election. A
    pre-vote changes nothing here, but this node may adopt the term that the sender is *in*. A
    request that arrives twice is granted twice: it is the same vote.

    Durability: every answer goes to `messages_after_persist`.
    Source: Raft §5.2, §5.4.1, Fig. 2 "RequestVote RPC"; thesis §9.6.
    """
    # Without CheckQuorum, a leader that lost its quorum never steps down. Followers that stuck to
    # it in a real vote could then keep the others from electing a new one.
    sticky = (st.settings.check_quorum or m.pre_vote) and is_leader_alive(st) and not m.transfer
    refusal: str | None
    if sticky and m.vote_term > st.term:
        refusal = "is_leader" if st.role is Role.LEADER else "leader_alive"
    elif leases.is_promised(st) and not m.transfer and not _is_repeated(st, m):
        refusal = "lease_promised"  # the old leader may still answer reads on its own
    else:
        if m.term > st.term:
            step_down(st, m.term, leader=NOBODY, reason=Reason.HIGHER_TERM, peer=m.src)
        refusal = _refusal(st, m)
    granted = refusal is None
    if refusal is not None:
        st.notices.append(VoteDenied(m.src, m.vote_term, m.pre_vote, refusal))
    else:
        st.notices.append(VoteGranted(m.src, m.vote_term, m.pre_vote))
        if m.pre_vote:
            hints.postpone(st)
            if hints.yields_to(st, m.src):
                step_down(st, st.term, leader=st.leader_id, reason=Reason.YIELDED, peer=m.src)
        else:
            if st.role is not Role.FOLLOWER:
                # A pre-candidate has not used its vote. Going on would depose the node it elects.
                step_down(st, st.term, leader=NOBODY, reason=Reason.VOTED, peer=m.src)
            st.voted_for = m.src
            roles.reset_election_timer(st)  # gives the candidate time to win
    st.send(RequestVoteResponse(st.me, m.src, st.term, m.pre_vote, m.vote_term, granted))


def on_request_vote_response(st: RaftState, m: RequestVoteResponse) -> None:
    """Count a response if it belongs to the current attempt.

    An answer belongs to the attempt if role, kind and the term *asked about* match. The answering
    node's own term may be lower, because it pre-voted, or refused without adopting the term. A yes
    replaces an earlier no in the same attempt: the voter may answer a repeated pre-vote
    differently.
    """
    if m.term > st.term:
        step_down(st, m.term, leader=NOBODY, reason=Reason.HIGHER_TERM, peer=m.src)
        return
    attempt = st.attempt
    expected = Role.PRE_CANDIDATE if m.pre_vote else Role.CANDIDATE
    if attempt is None or st.role is not expected or attempt.vote_term != m.vote_term:
        return
    if m.granted and not m.pre_vote and m.term != st.term:
        return  # a node votes in a term only after entering it
    attempt.votes[m.src] = m.granted or attempt.votes.get(m.src, False)
    maybe_finish(st)


def on_hint_deadline(st: RaftState) -> None:
    """Try a pre-vote because of a peer-down hint, and schedule the next try.

    While it is undecided, the request is repeated to all voters that have not granted it. This is
    the same attempt, so a cluster without a majority does not report fifty elections per second.
    """
    hints.postpone(st)
    if leases.is_promised(st):
        return  # here a refused connection does not prove that the process is gone
    if st.role is Role.FOLLOWER:
        start_pre_vote(st, Reason.HINT)
    elif st.role is Role.PRE_CANDIDATE:
        ask_for_votes(st)
