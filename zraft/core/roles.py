"""Role transitions. Only this module assigns `RaftState.role`.

   ┌──────────────── a leader of this term, or a higher term ───────────────┐
   ▼                                                                        │
FOLLOWER ──deadline or hint──▶ PRE_CANDIDATE ──quorum──▶ CANDIDATE ──quorum──▶ LEADER
   ▲                             │                          │  (Raft §5.2, thesis §9.6)
   └──────── refused ────────────┴──────────────────────────┘
"""

from zraft.core import membership, thrift
from zraft.core.messages import ReadIndexResponse
from zraft.core.model import (
    MAX_ENTRY_BYTES,
    NOBODY,
    Command,
    EntryType,
    HardState,
    MemberId,
    Reason,
    Role,
)
from zraft.core.notices import (
    EntriesAppended,
    LeaderChanged,
    RoleChanged,
    TermAdvanced,
    TransferEnded,
)
from zraft.core.state import ElectionAttempt, Leadership, RaftState


def reset_election_timer(st: RaftState) -> None:
    """Draw a new election deadline, at random each time (Raft §5.2)."""
    wait_ms = st.draw_ms(st.election_min_ms, st.election_max_ms)
    st.election_deadline_ms = st.now_ms + wait_ms
    st.grace_used = False


def _advance_term(st: RaftState, term: int, voted_for: MemberId, peer: MemberId) -> None:
    """Enter a higher term with no vote, or with this node's own, in one step."""
    assert term > st.term, (term, st.term)
    st.notices.append(TermAdvanced(st.term, term, peer))
    _abort_asked_reads(st)
    st.term = term
    st.voted_for = voted_for
    st.leader_contact_ms = None
    st.hint = None


def _set_role(st: RaftState, role: Role, reason: Reason) -> None:
    if st.role is not role:
        st.notices.append(RoleChanged(st.role.value, role.value, st.term, reason))
        st.role = role


def _set_leader(st: RaftState, leader: MemberId) -> None:
    if st.leader_id != leader:
        _abort_asked_reads(st)
        st.leader_id = leader
        st.notices.append(LeaderChanged(leader, st.term))


def _abort_asked_reads(st: RaftState) -> None:
    """Abort this node's ReadIndex requests, because the leader or the term changes."""
    if st.open_ask_id is not None:
        st.aborted_reads.append(st.open_ask_id)
        st.open_ask_id = None
    st.aborted_reads.extend(asked.read_id for asked in st.asked_reads)
    st.asked_reads.clear()
    st.ask_took_ms = 0


def _end_leadership(st: RaftState, new_term: int) -> None:
    """Drop the leader's state: its proposals become undecided and its reads are aborted.

    Followers that wait for a read index get a rejection, so they need not wait for a timeout.
    """
    leadership = st.leadership
    if leadership is None:
        return
    st.aborted_term = st.term
    asked = list(leadership.asked_reads)
    for pending in leadership.pending_reads:
        if pending.asker == NOBODY:
            st.aborted_reads.append(pending.read_id)
        else:
            asked.append((pending.asker, pending.read_id))
    if leadership.open_read_id is not None:
        st.aborted_reads.append(leadership.open_read_id)
    for asker, read_id in asked:
        st.send(ReadIndexResponse(st.me, asker, st.term, read_id, 0))
    if leadership.transfer is not None:
        handed_over = leadership.transfer.resend_ms is not None and new_term > st.term
        elapsed_ms = st.now_ms - leadership.transfer.started_ms
        outcome = "done" if handed_over else "leadership_lost"
        st.notices.append(TransferEnded(leadership.transfer.target, outcome, elapsed_ms))
    st.leadership = None


def become_follower(
    st: RaftState, term: int, *, leader: MemberId, reason: Reason, peer: MemberId = NOBODY
) -> None:
    """Follow `leader` (NOBODY: not known yet) in `term`, which is not below the current one.

    The election timer continues, unless this node was the leader. Only hearing from a leader and
    granting a vote restart it. Otherwise a node with a stale log could keep all others from running
    for election.
    """
    assert term >= st.term, (term, st.term)
    was_leader = st.role is Role.LEADER
    _end_leadership(st, term)
    if term > st.term:
        _advance_term(st, term, NOBODY, peer)
    st.attempt = None
    _set_role(st, Role.FOLLOWER, reason)
    _set_leader(st, leader)
    if was_leader:
        st.leader_contact_ms = None
        reset_election_timer(st)  # a leader has none running


def become_pre_candidate(st: RaftState, reason: Reason) -> None:
    """Ask whether this node could win an election; term and vote do not change (thesis §9.6).

    After a timeout this node clears its leader, so it parks requests instead of sending them
    to a leader that hangs. After a hint it keeps the leader's id, because nodes that still hear
    from the leader may refuse the pre-vote.
    """
    assert st.role is not Role.LEADER
    started_ms = st.now_ms
    if st.role is not Role.FOLLOWER and st.attempt is not None:
        started_ms = st.attempt.started_ms
    st.attempt = ElectionAttempt(
        vote_term=st.term + 1,
        started_ms=started_ms,
        resend_ms=st.now_ms + st.settings.heartbeat_ms,
        votes={st.me: True},
    )
    _set_role(st, Role.PRE_CANDIDATE, reason)
    if reason is Reason.TIMEOUT:
        _set_leader(st, NOBODY)
    reset_election_timer(st)


def become_candidate(st: RaftState, reason: Reason) -> None:
    """Enter the next term and vote for this node; the vote counts once durable (Raft §5.2)."""
    assert st.role is not Role.LEADER
    started_ms = st.now_ms if st.attempt is None else st.attempt.started_ms
    _advance_term(st, st.term + 1, st.me, NOBODY)
    st.attempt = ElectionAttempt(
        vote_term=st.term,
        started_ms=started_ms,
        resend_ms=st.now_ms + st.settings.heartbeat_ms,
        transfer=reason is Reason.TRANSFER,
    )
    _set_role(st, Role.CANDIDATE, reason)
    _set_leader(st, NOBODY)
    reset_election_timer(st)


def become_leader(st: RaftState) -> None:
    """Lead the current term: probe every peer, and open the term with a no-op (thesis §6.4)."""
    assert st.role is Role.CANDIDATE, st.role
    assert st.durable == HardState(st.term, st.me), "leads a term that is not durable"
    attempt = st.attempt
    assert attempt is not None
    next_index = st.log.last_index + 1
    st.leadership = Leadership(
        progress={},
        noop_index=next_index,
        started_ms=st.now_ms,
        log_time_base_ms=_last_log_time_ms(st),
        heartbeat_ms=st.now_ms + st.settings.heartbeat_ms,
        check_quorum_ms=st.now_ms + st.election_max_ms,
    )
    membership.follow(st, next_index)
    st.campaign_started_ms = attempt.started_ms
    st.attempt = None
    _set_role(st, Role.LEADER, Reason.ELECTION_WON)
    _set_leader(st, st.me)
    # Entries of earlier terms commit only with one of this term, and no client may send one.
    append_own(st, [Command(b"", EntryType.NOOP)])


def _last_log_time_ms(st: RaftState) -> int:
    """Return the log time of the last entry; if the log is empty, the snapshot has it."""
    payload = st.log.last_payload
    if payload is not None:
        return st.codec.log_time_ms(payload)
    return 0 if st.snapshot is None else st.snapshot.log_time_ms


def append_own(st: RaftState, commands: list[Command]) -> int:
    """Append commands to the leader's own log (Leader Append-Only); return the first index.

    Each command is encoded here, once, with the term and the log time.
    """
    leadership = st.leadership
    assert leadership is not None
    log = st.log
    first_index = log.last_index + 1
    term, log_time_ms = st.term, leadership.log_time_ms(st.now_ms)
    payloads = st.codec.encode_all(commands, term=term, log_time_ms=log_time_ms)
    size_bytes = sum(map(len, payloads))
    if size_bytes > MAX_ENTRY_BYTES and (largest := max(map(len, payloads))) > MAX_ENTRY_BYTES:
        # No follower could receive it, so nothing behind it would ever be committed.
        raise OverflowError(f"an entry has {largest:,} bytes, and at most {MAX_ENTRY_BYTES:,} fit")
    log.append([term] * len(payloads), payloads)
    st.notices.append(EntriesAppended(first_index, log.last_index, st.me, ((term, len(payloads)),)))
    thrift.on_proposed(st, leadership.burst, size_bytes)
    membership.on_appended(st, first_index, payloads)
    return first_index
