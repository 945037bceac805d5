"""Membership changes on the leader, by joint consensus (Raft §6; thesis §4.2, §4.3).

    old ──change_members──▶ joint, both majorities decide ──committed──▶ new ──committed──▶ done

The leader appends the joint entry. Once that is committed, it appends the final one, exactly once.
A leader that finds a joint entry in its log continues with it as soon as an entry of its own term
is committed. Learners are added and removed in one step.

There is one change at a time, and none before an entry of the leader's own term is committed.
Otherwise the changes of two leaders from the same base could have majorities without a common
member (Ongaro 2015, raft-dev).

The leader promotes the learners in `joining`. A learner has caught up when a round of replication,
up to the end of the log when the round began, took less than an election timeout (thesis §4.2.1).
It must also have an entry of the leader's own term, so that a member that replaces a wiped one has
everything that its predecessor may have acknowledged. Between hosts it must have answered without a
gap for a second (`steady_ms`): a voter on an unreliable link would lower the cluster's
availability.
"""

from collections.abc import Sequence

from zraft.core import roles, transfer
from zraft.core.configuration import ChangeRefusal, ChangeRefused, changed, final
from zraft.core.messages import TimeoutNow
from zraft.core.model import (
    NOBODY,
    ChangeKind,
    Command,
    Configuration,
    EntryId,
    EntryType,
    MemberChange,
    MemberId,
    MemberInfo,
    Reason,
)
from zraft.core.notices import MemberCaughtUp
from zraft.core.progress import Progress, ProgressState
from zraft.core.rounds import next_round
from zraft.core.state import Leadership, RaftState


def change_members(st: RaftState, changes: Sequence[MemberChange]) -> EntryId | ChangeRefused:
    """Start a change; return the entry that holds it, or why it was refused.

    The change takes effect immediately. It is complete when the entry is committed, and after a
    joint entry also the final one.
    """
    leadership = st.leadership
    if leadership is None:
        return ChangeRefused(ChangeRefusal.NOT_LEADER)
    refusal = _why_blocked(st, leadership)
    if refusal is not None:
        return ChangeRefused(refusal)
    new = changed(st.configuration, changes)
    if isinstance(new, ChangeRefused):
        return new
    for kind, member in changes:
        if kind is ChangeKind.PROMOTE and not _has_caught_up(st, leadership, member.member_id):
            return ChangeRefused(ChangeRefusal.NOT_CAUGHT_UP, member.member_id)
    return EntryId(_append(st, new), st.term)


def _why_blocked(st: RaftState, leadership: Leadership) -> ChangeRefusal | None:
    """Return why no change can start now, or None."""
    if st.commit_index < leadership.noop_index:
        return ChangeRefusal.NO_OWN_COMMIT
    if leadership.transfer is not None:
        return ChangeRefusal.TRANSFER
    if st.configuration.is_joint or st.configuration.index > st.commit_index:
        return ChangeRefusal.IN_FLIGHT
    return None


def _append(st: RaftState, configuration: Configuration) -> int:
    body = st.codec.encode_configuration(configuration)
    return roles.append_own(st, [Command(body, EntryType.CONFIG)])


def on_committed(st: RaftState) -> None:
    """End a joint configuration that is now committed, or promote learners that wait for it.

    The final entry is appended only once, because after it the newest configuration is not joint.
    """
    leadership = st.leadership
    if leadership is None or st.commit_index < leadership.noop_index:
        return
    if leadership.transfer is not None and leadership.transfer.resend_ms is not None:
        return  # the target of the TimeoutNow would lack the new entry, and could lose
    configuration = st.configuration
    if configuration.index > st.commit_index:
        return  # until then, the old voters alone could still elect a leader
    if st.may_end_joint:
        _append(st, final(configuration))
    elif configuration.joining and not configuration.is_joint:
        maybe_promote(st)


# Learners


def on_progress(st: RaftState, progress: Progress) -> None:
    """Count the rounds of a learner that answered, and promote it once it has caught up."""
    catch_up = progress.catch_up
    if catch_up is None:
        return
    if progress.match_index >= catch_up.round_end:
        elapsed_ms = st.now_ms - catch_up.started_ms
        catch_up.is_caught_up = elapsed_ms <= st.election_min_ms
        catch_up.rounds += 1
        catch_up.round_end, catch_up.started_ms = st.log.last_index, st.now_ms
    if progress.peer in st.configuration.joining:
        maybe_promote(st)


def _has_caught_up(st: RaftState, leadership: Leadership, member: MemberId) -> bool:
    progress = leadership.progress.get(member)
    if progress is None or progress.catch_up is None:
        return False
    return (
        progress.catch_up.is_caught_up
        and progress.state is ProgressState.REPLICATE
        and progress.match_index >= leadership.noop_index
        and st.now_ms - progress.last_contact_ms <= st.election_max_ms
        and st.now_ms - progress.catch_up.steady_since_ms >= st.settings.steady_ms
    )


def maybe_promote(st: RaftState) -> None:
    """Promote all waiting learners that have caught up, in one change."""
    leadership = st.leadership
    if leadership is None or _why_blocked(st, leadership) is not None:
        return
    joining = st.configuration.joining
    ready = [member for member in joining if _has_caught_up(st, leadership, member)]
    if not ready:
        return
    steps = [MemberChange(ChangeKind.PROMOTE, MemberInfo(member, "")) for member in ready]
    new = changed(st.configuration, steps)
    assert isinstance(new, Configuration), new
    for member in ready:
        progress = leadership.progress[member]
        assert progress.catch_up is not None
        rounds = progress.catch_up.rounds
        st.notices.append(MemberCaughtUp(member, progress.match_index, rounds))
    _append(st, new)


# Removed members


def dismiss(st: RaftState, leadership: Leadership) -> None:
    """Stop replicating to removed members once they are informed, or after two election timeouts.

    A member is informed once it has responded to a round that began after it had the final entry
    and after the leader had committed that entry.
    """
    for peer, leaving in list(leadership.leaving.items()):
        if st.commit_index < leaving.index:
            continue  # its removal may still be undone
        if leaving.until_ms is None:
            leaving.until_ms = st.now_ms + 2 * st.election_max_ms
        progress = leaving.progress
        if leaving.round is None and progress.match_index >= leaving.index:
            next_round(st, leadership)
            leaving.round = leadership.round
            leadership.heartbeat_due = True
        told = leaving.round is not None and progress.acked_round >= leaving.round
        if told or st.now_ms >= leaving.until_ms:
            del leadership.leaving[peer]


def maybe_leave(st: RaftState) -> None:
    """Step down if a committed configuration leaves this leader without a vote (Raft §6).

    Call this after creating the appends that carry the new commit index. The leader asks the
    voter with the longest log to campaign immediately, so that no node has to wait for a
    timeout (thesis §4.2.2).
    """
    configuration, leadership = st.configurations.newest, st.leadership
    if (
        leadership is None
        or st.me in configuration.voters
        or configuration.is_joint
        or configuration.index > st.commit_index
    ):
        return
    heir = transfer.best_target(st, leadership)
    if heir != NOBODY:
        st.send(TimeoutNow(st.me, heir, st.term))
    reason = Reason.DEMOTED if st.me in configuration.learners else Reason.REMOVED
    roles.become_follower(st, st.term, leader=NOBODY, reason=reason)
