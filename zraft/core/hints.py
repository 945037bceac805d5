"""Peer-down hints: an election need not wait for its timeout if the leader's process is gone.

When a process is killed, its connections close immediately, and the transport finds that its
endpoint refuses new ones. That is only a hint, but PreVote makes it safe to act on it. A node that
takes the hint drops its own stickiness and starts a pre-vote. All nodes that still hear from the
leader refuse.

Hints are not part of the paper. This module decides when the pre-votes start, and `election` runs
them.
"""

from zraft.core import leases
from zraft.core.messages import Message, RequestVoteResponse
from zraft.core.model import MemberId, Role
from zraft.core.notices import HintCancelled, HintTaken
from zraft.core.state import Hint, RaftState

HINT_RANK_MS = 5  # or a round trip, if that is longer
HINT_BACKLOG_ENTRIES = 2000  # applying them takes about as long as one or two ranks
HINT_REPEAT_MIN_MS = 15  # 20 ms ± 25 %
HINT_REPEAT_MAX_MS = 25


def on_peer_down(
    st: RaftState, peer: MemberId, incarnation: int, *, round_trip_ms: int = 0
) -> None:
    """Act on the hint that the leader's process is gone (ADR 6).

    This ends the node's stickiness for that (leader, term). Pre-votes start after rank × 5 ms +
    U(0, 5) and are repeated while the hint is valid. This keeps two survivors from starting in the
    same millisecond, when they would grant each other the pre-vote and split the vote. `leader_id`
    and term do not change. A node with a backlog of entries to apply ranks after all others,
    because as the leader it could not answer a client before it has applied them.

    Between distant hosts 5 ms is too short: the next survivor would start before the first one's
    request reaches it. If `round_trip_ms` is longer, it becomes the distance between ranks, and
    repetitions wait for the responses. Without this, half of the elections among three nodes split
    at a one-way latency of 25 ms; with it, none did.
    """
    if not st.settings.pre_vote or st.role is Role.LEADER:
        return  # without pre-votes, a wrong hint would depose a healthy leader
    if peer != st.leader_id or st.hint is not None:
        return
    others = [voter for voter in st.configuration.electorate if voter != peer]
    if st.me not in others:
        return  # only voters run for election
    rank = (others.index(st.me) + st.term) % len(others)  # the first rank rotates with the term
    if st.commit_index - st.applied_index > HINT_BACKLOG_ENTRIES:
        rank += len(others)
    step_ms = max(HINT_RANK_MS, round_trip_ms)
    delay_ms = rank * step_ms + st.draw_ms(0, step_ms - 1)
    st.hint = Hint(peer, st.term, incarnation, st.now_ms + delay_ms, round_trip_ms)
    leases.end_promise(st)
    st.notices.append(HintTaken(peer, st.term, delay_ms))


def postpone(st: RaftState) -> None:
    """Postpone the next pre-vote of a hint, if any: this node has just tried or granted one.

    The survivors' ranks are a few milliseconds apart, which is less than a busy machine needs to
    deliver a message. Without this delay, nodes that granted a pre-vote start their own a moment
    later, all win the pre-vote, and the vote splits: 2 of 20 fail-overs took a whole election
    timeout.
    """
    if st.hint is not None:
        st.hint.deadline_ms = max(st.hint.deadline_ms, st.now_ms + _repeat_ms(st, st.hint))


def yields_to(st: RaftState, peer: MemberId) -> bool:
    """Return whether to give up a pre-vote that has crossed a peer's. The smaller id goes on."""
    return st.hint is not None and st.role is Role.PRE_CANDIDATE and peer < st.me


def _repeat_ms(st: RaftState, hint: Hint) -> int:
    """Return the delay before the next pre-vote, long enough for responses to arrive."""
    least_ms = max(HINT_REPEAT_MIN_MS, hint.round_trip_ms * 6 // 5)
    return st.draw_ms(least_ms, max(HINT_REPEAT_MAX_MS, hint.round_trip_ms * 8 // 5))


def cancel_hint(st: RaftState, peer: MemberId, term: int) -> None:
    """Cancel the hint if its leader has sent a message in the hinted term after all."""
    hint = st.hint
    if hint is not None and hint.leader == peer and hint.term == term:
        st.hint = None
        st.notices.append(HintCancelled(peer, term))


def is_granted_answer(message: Message) -> bool:
    """Return whether `message` grants a vote, which no leader does.

    Such a message does not cancel the hint: the dead leader has restarted and sent it.
    """
    return isinstance(message, RequestVoteResponse) and message.granted
