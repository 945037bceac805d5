"""Linearizable reads without writing to the log: ReadIndex (thesis §6.4).

A leader may have been replaced without knowing it. So a read takes the commit index at the moment
when its round is sent. Then it waits until a quorum has answered an append of a *round* that
started after the read arrived, and until an entry of the leader's own term is committed. It is
answered once the state machine has applied that index. One round serves all reads that arrived
before it left, from this node and from followers. Each attempt has its own id, bound to the term.

A follower asks its leader for the index (ReadIndex) and answers the read itself. The request is
bound to leader and term. If either changes, if the leader refuses, or if no answer arrives in time
(`ask_timeout_ms`), the attempt ends (`Ready.aborted_reads`), and its id is never used again.
Otherwise a late answer to an old attempt could answer a read that began after it (etcd #20418). For
the same reason, each incarnation of a member has its own range of ids: leader and term may outlast
its restart.
"""

from zraft.core import election, thrift
from zraft.core.messages import ReadIndex, ReadIndexResponse
from zraft.core.model import NOBODY, Reason
from zraft.core.notices import ReadRetried
from zraft.core.ready import ReadState
from zraft.core.rounds import confirmed_round, next_round
from zraft.core.state import FAR_MS, Leadership, PendingRead, RaftState, ReadIndexRequest

REFUSED = 0
"""The index in a response that rejects a ReadIndex: retry under a new id."""

MAX_ASK_TIMEOUTS = 8  # minimal election timeouts, for one attempt over the slowest link


def read(st: RaftState) -> int | None:
    """Request a read index; return the id that a later Ready reports, or None without a leader.

    Reads that arrive before the next Ready share the id, because the round or ReadIndex request
    that will confirm them has not been sent yet.
    """
    leadership = st.leadership
    if leadership is not None:
        if leadership.open_read_id is None:
            leadership.open_read_id = _next_id(st)
        return leadership.open_read_id
    if st.leader_id == NOBODY:
        return None
    if st.open_ask_id is None:
        st.open_ask_id = _next_id(st)
    return st.open_ask_id


def first_id(incarnation: int) -> int:
    """Return the first read id of an incarnation; they count from 1."""
    return ((incarnation - 1) % (1 << 20) << 40) + 1


def _next_id(st: RaftState) -> int:
    read_id = st.next_read_id
    st.next_read_id += 1
    return read_id


# The leader's side


def open_round(st: RaftState, leadership: Leadership) -> None:
    """Start a round for the reads that arrived since the last Ready; its appends leave next.

    With leases, every heartbeat starts a round.
    """
    read_id, asked = leadership.open_read_id, leadership.asked_reads
    beats = st.settings.lease and leadership.heartbeat_due
    if read_id is None and not asked and not beats:
        return
    next_round(st, leadership)
    # A new leader's commit index may lag behind writes that its predecessor has acknowledged. All
    # of those come before the no-op.
    index = max(st.commit_index, leadership.noop_index)
    if read_id is not None:
        leadership.pending_reads.append(PendingRead(read_id, index, leadership.round))
        leadership.open_read_id = None
    for asker, asked_id in asked:
        pending = PendingRead(asked_id, index, leadership.round, asker)
        leadership.pending_reads.append(pending)
    asked.clear()


def maybe_confirm(st: RaftState, leadership: Leadership) -> None:
    """Hand out the reads whose round a quorum answered and whose index is committed."""
    if not leadership.pending_reads:
        return
    confirmed = confirmed_round(st, leadership)
    waiting: list[PendingRead] = []
    for pending in leadership.pending_reads:
        if pending.round > confirmed or pending.index > st.commit_index:
            waiting.append(pending)  # there may be a newer leader, or the no-op is uncommitted
        elif pending.asker == NOBODY:
            st.reads.append(ReadState(pending.read_id, pending.index))
        else:
            _answer(st, pending.asker, pending.read_id, pending.index)
    leadership.pending_reads = waiting


def on_read_index(st: RaftState, m: ReadIndex) -> None:
    """Handle a follower's ReadIndex like a local read, or reject it."""
    if m.term > st.term:
        election.step_down(st, m.term, leader=NOBODY, reason=Reason.HIGHER_TERM, peer=m.src)
    leadership = st.leadership
    if leadership is None or m.term < st.term:
        _answer(st, m.src, m.read_id, REFUSED)
    else:
        leadership.asked_reads.append((m.src, m.read_id))
        if m.src in leadership.progress:
            # The follower cannot answer until it has the entries and the commit index.
            thrift.on_clients(st, leadership, leadership.progress[m.src])


def _answer(st: RaftState, asker: int, read_id: int, index: int) -> None:
    st.send(ReadIndexResponse(st.me, asker, st.term, read_id, index))


# The follower's side


def ask_leader(st: RaftState) -> None:
    """Send one ReadIndex for the reads that arrived since the last Ready."""
    read_id, st.open_ask_id = st.open_ask_id, None
    if read_id is not None:
        st.asked_reads.append(ReadIndexRequest(read_id, st.now_ms))
        st.send(ReadIndex(st.me, st.leader_id, st.term, read_id))


def ask_timeout_ms(st: RaftState) -> int:
    """Return how long an attempt waits for its answer.

    An answer takes two round trips, and an election only one. So with a fixed election timeout,
    a slow link could keep its leader and yet let no read through. Only slow answers extend the
    time: a lost request should be repeated soon.
    """
    least_ms = st.election_min_ms
    return min(max(least_ms, 2 * st.ask_took_ms), MAX_ASK_TIMEOUTS * least_ms)


def ask_deadline_ms(st: RaftState) -> int:
    """Return when the oldest ReadIndex request times out."""
    asked = st.asked_reads
    return asked[0].sent_ms + ask_timeout_ms(st) if asked else FAR_MS


def on_timer(st: RaftState) -> None:
    """Abort the ReadIndex requests that have timed out."""
    while st.now_ms >= ask_deadline_ms(st):
        _ask_again(st, st.asked_reads.pop(0).read_id, "no_answer")


def _ask_again(st: RaftState, read_id: int, reason: str) -> None:
    st.aborted_reads.append(read_id)
    st.notices.append(ReadRetried(reason))


def on_read_index_response(st: RaftState, m: ReadIndexResponse) -> None:
    """Handle the leader's answer, if it belongs to a waiting attempt of this term."""
    if m.term > st.term:
        election.step_down(st, m.term, leader=NOBODY, reason=Reason.HIGHER_TERM, peer=m.src)
        return
    if m.term < st.term or m.src != st.leader_id:
        return  # those attempts were aborted when the term or the leader changed
    for position, asked in enumerate(st.asked_reads):
        if asked.read_id == m.read_id:
            del st.asked_reads[position]
            st.ask_took_ms = st.now_ms - asked.sent_ms
            if m.index == REFUSED:
                _ask_again(st, m.read_id, "refused")
            else:
                st.reads.append(ReadState(m.read_id, m.index))
            return
    st.ask_took_ms = ask_timeout_ms(st)  # at least: it came too late, unless it is a duplicate
