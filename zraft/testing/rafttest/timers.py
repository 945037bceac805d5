"""Timers that run out one at a time while the clock stands still.

Without leases, Raft must be safe under any timing. So instead of counting milliseconds, a test or a
search may pick any running timer and move its deadline to the present.
"""

from enum import Enum

from zraft.core import leases, membership, reads
from zraft.core.progress import ProgressState
from zraft.core.raft import Raft
from zraft.core.state import Leadership, RaftState


class Timer(Enum):
    """What a member can be waiting for."""

    ELECTION = "election"
    CONTACT = "contact"  # it stops sticking to its leader
    PROMISE = "promise"  # it may vote again, although a lease has rested on it
    HINT = "hint"  # it acts on a peer-down hint
    READ = "read"  # it gives up its oldest ReadIndex request
    VOTES = "votes"  # it asks again for the votes that it lacks
    CLIENTS = "clients"  # a follower no longer counts as having clients
    HEARTBEAT = "heartbeat"
    QUORUM = "quorum"  # CheckQuorum
    HANDOVER = "handover"  # TimeoutNow is sent again
    DISMISSAL = "dismissal"  # a leader stops informing the members that it has removed
    GAP = "gap"  # the next write begins another burst
    TRANSFER = "transfer"  # a leadership transfer is aborted
    BURST = "burst"  # a thrifty leader sends what it held back
    SNAPSHOT = "snapshot"  # the transfers of snapshots have failed


def running_timers(st: RaftState) -> list[Timer]:
    """Return the timers that could run out next."""
    leadership = st.leadership
    if leadership is None:
        may_campaign = membership.may_campaign(st)
        running = {
            Timer.ELECTION: may_campaign,
            Timer.CONTACT: st.leader_contact_ms is not None,
            Timer.PROMISE: leases.is_promised(st),
            Timer.HINT: may_campaign and st.hint is not None,
            Timer.READ: bool(st.asked_reads),
            Timer.VOTES: may_campaign and st.attempt is not None,
            Timer.CLIENTS: st.clients_until_ms > st.now_ms,
        }
    else:
        peers, transfer = leadership.progress.values(), leadership.transfer
        running = {
            Timer.HEARTBEAT: True,
            Timer.CLIENTS: any(one.clients_until_ms > st.now_ms for one in peers),
            Timer.QUORUM: st.settings.check_quorum,
            Timer.HANDOVER: transfer is not None and transfer.resend_ms is not None,
            Timer.DISMISSAL: any(one.until_ms is not None for one in leadership.leaving.values()),
            Timer.GAP: leadership.burst.ends_ms >= st.now_ms,
            Timer.TRANSFER: transfer is not None,
            Timer.BURST: leadership.burst.is_deferring,
            Timer.SNAPSHOT: any(one.state is ProgressState.SNAPSHOT for one in peers),
        }
    return [timer for timer, is_running in running.items() if is_running]


def age_answers(st: RaftState, now_ms: int) -> None:
    """Make all answers to a leader too old to count for CheckQuorum or for a lease."""
    assert st.leadership is not None
    for progress in st.leadership.progress.values():
        progress.last_contact_ms = now_ms - st.settings.election_max_ms
        progress.lease_until_ms = 0


def run_out(raft: Raft, timer: Timer, now_ms: int) -> None:
    """Make a running timer due. The caller then calls `Raft.on_timer`."""
    st = raft.state
    if timer is Timer.SNAPSHOT:
        for peer in st.peers:
            raft.on_snapshot_failed(peer, now_ms=now_ms)
    elif st.leadership is None:
        _run_out_at_follower(st, timer, now_ms)
    else:
        _run_out_at_leader(st.leadership, timer, now_ms)


def _run_out_at_follower(st: RaftState, timer: Timer, now_ms: int) -> None:
    match timer:
        case Timer.ELECTION:
            st.election_deadline_ms = now_ms
        case Timer.CONTACT:
            st.leader_contact_ms = None
        case Timer.PROMISE:
            st.promise_until_ms = now_ms
        case Timer.HINT:
            assert st.hint is not None
            st.hint.deadline_ms = now_ms
        case Timer.READ:
            sent_ms = now_ms - reads.ask_timeout_ms(st)
            st.asked_reads[0] = st.asked_reads[0]._replace(sent_ms=sent_ms)
        case Timer.VOTES:
            assert st.attempt is not None
            st.attempt.resend_ms = now_ms
        case _:
            assert timer is Timer.CLIENTS, timer
            st.clients_until_ms = now_ms


def _run_out_at_leader(leadership: Leadership, timer: Timer, now_ms: int) -> None:
    transfer, burst = leadership.transfer, leadership.burst
    match timer:
        case Timer.HEARTBEAT:
            leadership.heartbeat_ms = now_ms
        case Timer.QUORUM:
            leadership.check_quorum_ms = now_ms
        case Timer.HANDOVER if transfer is not None:
            transfer.resend_ms = now_ms
        case Timer.TRANSFER if transfer is not None:
            transfer.deadline_ms = now_ms
        case Timer.DISMISSAL:
            leadership.heartbeat_ms = now_ms  # it wakes no leader, which notices it only then
            for leaving in leadership.leaving.values():
                leaving.until_ms = None if leaving.until_ms is None else now_ms
        case Timer.GAP:
            burst.ends_ms = burst.recount_ms = now_ms - 1
        case Timer.BURST:
            burst.interrupt()
        case _:
            assert timer is Timer.CLIENTS, timer
            for progress in leadership.progress.values():
                progress.clients_until_ms = now_ms
