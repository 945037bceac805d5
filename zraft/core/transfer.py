"""Leadership transfer: the leader picks its successor (thesis §3.10).

    begin ──▶ catching up ──target has the whole log───▶ TimeoutNow ──▶ the target campaigns
                  │                                            │              and is elected
                  └──── election_max_ms, or the target is gone ┴──▶ aborted: this node still leads

During a transfer the leader accepts no proposals; otherwise the target would never have the whole
log. If it can end a joint configuration, it does that first. After TimeoutNow it appends nothing.
The target's vote requests say that the leader asked for them, so nodes that still hear from the
leader do not refuse them. Once a TimeoutNow has left, an election may be in progress that no
promise of the voters prevents. So there is no lease for the rest of this term, even if the transfer
is aborted.
"""

from enum import Enum

from zraft.core import election, membership
from zraft.core.messages import TimeoutNow
from zraft.core.model import NOBODY, MemberId, Reason, Role
from zraft.core.notices import TransferEnded, TransferSent, TransferStarted
from zraft.core.state import FAR_MS, Leadership, LeadershipTransfer, RaftState


class TransferRefusal(Enum):
    """Why leadership is not transferred. Nothing changed."""

    NOT_LEADER = "this node does not lead"
    MYSELF = "it is already the leader"
    UNKNOWN = "it is not a member"
    LEARNER = "it is a learner: it has no vote and cannot lead"
    UNDER_WAY = "another leadership transfer is in progress"
    NOBODY_THERE = "no other voter was heard within the last election timeout"


def begin(st: RaftState, target: MemberId) -> TransferRefusal | None:
    """Start a transfer to `target`, or to the best voter if NOBODY; return None, or why not.

    If a transfer to the same target is already in progress, it continues, and this returns None.
    """
    leadership = st.leadership
    if leadership is None:
        return TransferRefusal.NOT_LEADER
    refusal = _refusal(st, target)
    if refusal is not None:
        return refusal
    under_way = leadership.transfer
    if under_way is not None:
        same = target in (NOBODY, under_way.target)
        return None if same else TransferRefusal.UNDER_WAY
    chosen = target if target != NOBODY else best_target(st, leadership)
    if chosen == NOBODY:
        return TransferRefusal.NOBODY_THERE
    deadline_ms = st.now_ms + st.election_max_ms
    leadership.transfer = LeadershipTransfer(chosen, st.now_ms, deadline_ms)
    leadership.heartbeat_due = True  # to learn immediately what the target lacks
    st.notices.append(TransferStarted(chosen, st.term))
    return None


def _refusal(st: RaftState, target: MemberId) -> TransferRefusal | None:
    if target == st.me:
        return TransferRefusal.MYSELF
    if target == NOBODY or target in st.configuration.voters:
        return None
    known = target in st.configuration.everybody
    return TransferRefusal.LEARNER if known else TransferRefusal.UNKNOWN


def best_target(st: RaftState, leadership: Leadership) -> MemberId:
    """Return the recently active voter with the highest match index, or NOBODY."""
    heard = [
        progress
        for peer, progress in leadership.progress.items()
        if peer in st.configuration.voters
        and st.now_ms - progress.last_contact_ms < st.election_max_ms
    ]
    best = max(heard, key=lambda progress: progress.match_index, default=None)
    return NOBODY if best is None else best.peer


def maybe_hand_over(st: RaftState, leadership: Leadership) -> None:
    """Send TimeoutNow with each heartbeat, once the target has the whole log.

    The target ignores the second one, because it is then in a later term.
    """
    transfer = leadership.transfer
    if transfer is None:
        return
    progress = leadership.progress.get(transfer.target)
    if progress is None or transfer.target not in st.configuration.voters:
        end(st, leadership, "target_gone")
        return
    if transfer.resend_ms is None:
        if progress.match_index < st.log.last_index:
            return  # with a shorter log, it could lose the election
        if st.may_end_joint:
            return  # a majority of the old voters may need this node, which may be stopping
        leadership.sent_timeout_now = True
        st.notices.append(TransferSent(transfer.target, st.now_ms - transfer.started_ms))
    elif st.now_ms < transfer.resend_ms:
        return
    transfer.resend_ms = st.now_ms + st.settings.heartbeat_ms
    st.send(TimeoutNow(st.me, transfer.target, st.term))


def deadline_ms(leadership: Leadership) -> int:
    """Return when `on_timer` has something to do."""
    transfer = leadership.transfer
    if transfer is None:
        return FAR_MS
    if transfer.resend_ms is None:
        return transfer.deadline_ms
    return min(transfer.deadline_ms, transfer.resend_ms)


def on_timer(st: RaftState, leadership: Leadership) -> None:
    """Abort a transfer that has taken an election timeout; this node still leads."""
    transfer = leadership.transfer
    if transfer is not None and st.now_ms >= transfer.deadline_ms:
        end(st, leadership, "timeout")


def end(st: RaftState, leadership: Leadership, outcome: str) -> None:
    """Report how the current transfer, if any, ended, and clear it."""
    transfer = leadership.transfer
    if transfer is not None:
        elapsed_ms = st.now_ms - transfer.started_ms
        st.notices.append(TransferEnded(transfer.target, outcome, elapsed_ms))
        leadership.transfer = None


def on_peer_down(st: RaftState, peer: MemberId) -> None:
    """Abort a transfer to a member whose process is gone."""
    leadership = st.leadership
    transfer = None if leadership is None else leadership.transfer
    if leadership is not None and transfer is not None and transfer.target == peer:
        end(st, leadership, "target_gone")


def on_timeout_now(st: RaftState, m: TimeoutNow) -> None:
    """Campaign immediately, without a pre-vote, if this node is a voter.

    A TimeoutNow of an older term is void: its sender no longer leads, and the election would
    replace a leader for no reason. A learner ignores all of them (etcd db54973).
    """
    if m.term < st.term or not membership.may_campaign(st) or st.role is Role.LEADER:
        return
    if m.term > st.term:
        election.step_down(st, m.term, leader=NOBODY, reason=Reason.HIGHER_TERM, peer=m.src)
    election.start_vote(st, Reason.TRANSFER)
