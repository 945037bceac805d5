"""Log replication: sending appends, accepting them, and committing entries (Raft §5.3).

Appends are created with a Ready, not when a command is proposed. So everything that arrived during
one iteration of the loop leaves in one message per peer. A heartbeat is an append without entries.
It still checks that the logs match, so a lost append is found without another layer of retries.
"""

from collections.abc import Iterable

from zraft.core import (
    election,
    hints,
    leases,
    membership,
    reconfiguration,
    roles,
    rounds,
    thrift,
    window,
)
from zraft.core.log import runs
from zraft.core.messages import AppendEntries, AppendEntriesResponse
from zraft.core.model import NOBODY, Entries, Fetch, MemberId, Reason, Role
from zraft.core.notices import (
    CommitAdvanced,
    EntriesAppended,
    EntriesTruncated,
    ProgressChanged,
    QuorumLost,
)
from zraft.core.progress import Progress, ProgressState
from zraft.core.quorum import reached_by_quorum
from zraft.core.state import Leadership, RaftState

# Module-level aliases: looking up an enum member through its class is slower.
_FOLLOWER = Role.FOLLOWER
_PROBE, _REPLICATE = ProgressState.PROBE, ProgressState.REPLICATE
_SNAPSHOT = ProgressState.SNAPSHOT

# The leader's side: sending


def replicate(st: RaftState, leadership: Leadership) -> None:
    """Create the appends that are due: entries, heartbeats, a new commit index, rounds."""
    peers: Iterable[Progress] = leadership.progress.values()
    if leadership.leaving:
        # Removed peers get appends for a while, or they would never learn of their removal.
        reconfiguration.dismiss(st, leadership)
        peers = [*peers, *(one.progress for one in leadership.leaving.values())]
    beat, reads = leadership.heartbeat_due, leadership.pending_reads
    if thrift.is_release_due(st, leadership):
        thrift.release(leadership)
    leadership.heartbeat_due = False
    sent = 0
    for progress in peers:
        if progress.is_deferred:
            continue  # the quorum does not need it now, so it gets one batch later
        if progress.next_index <= st.log.last_index and _send_entries(st, leadership, progress):
            sent += 1
            continue  # that append is a heartbeat too, and has the commit index and the round
        if beat or (reads and progress.sent_round < reads[-1].round):
            # A peer that waits for a snapshot is asked about index 0, where all logs match.
            next_index = 1 if progress.state is _SNAPSHOT else progress.next_index
            _send_append(st, progress, Entries(next_index, [], []), leadership.round)
        elif progress.sent_commit < st.commit_index:
            if thrift.defers_commit(st, leadership, progress):
                continue
            _send_commit(st, progress)
    if sent and sent == len(leadership.progress):
        thrift.on_sent_to_all(st, leadership)


def _send_entries(st: RaftState, leadership: Leadership, progress: Progress) -> bool:
    """Send entries as far as state and window allow; return whether any append was sent.

    If the log no longer has the entries that a slow or absent peer needs, probe the peer at the
    start of the log. Its response shows whether it needs a snapshot. Heartbeats use this function
    too, so that an idle leader with an empty log finds out as well (openraft#1828).
    """
    log, settings = st.log, st.settings
    if progress.state is _SNAPSHOT:
        return False
    if progress.next_index <= log.released_index:
        if progress.next_index <= log.compacted.index:
            _probe(st, leadership, progress, "compacted")
        if progress.next_index <= log.released_index:
            return _send_released(st, leadership, progress)
    last_index, sent = log.last_index, False
    while progress.next_index <= last_index:
        if progress.probe_sent or progress.inflights.is_full(settings):
            break
        batch = log.slice(progress.next_index, last_index, settings.max_batch_bytes, last_index)
        _send_append(st, progress, batch, leadership.round)
        sent = True
        if progress.state is _PROBE:
            progress.probe_sent = True  # it may be refused, and so would all that follow it
        else:
            # Pipelining: assume that it arrives. If not, the next append is refused.
            progress.next_index += len(batch.terms)
            progress.inflights.add(progress.next_index - 1, sum(map(len, batch.payloads)))
    return sent


def _send_released(st: RaftState, leadership: Leadership, progress: Progress) -> bool:
    """Serve a peer whose next entry is only on disk; return whether an append was sent.

    A probe goes without entries, so nothing is read for a peer that is down or would refuse it.
    """
    if progress.state is _REPLICATE:
        if not progress.inflights.is_full(st.settings):
            window.fetch_for_peer(st, progress)
        return False
    if progress.probe_sent:
        return False
    _send_append(st, progress, Entries(progress.next_index, [], []), leadership.round)
    progress.probe_sent = True
    return True


def on_fetched(st: RaftState, fetch: Fetch, entries: Entries) -> None:
    """Send the answer to a wanted fetch, if its peer is still at that position."""
    progress = window.progress_of(st, fetch)
    assert st.leadership is not None
    assert progress is not None
    progress.fetch = None
    is_next = progress.state is _REPLICATE and progress.next_index == entries.first_index
    if is_next and not progress.inflights.is_full(st.settings):
        _send_append(st, progress, entries, st.leadership.round)
        progress.next_index = entries.last_index + 1
        progress.inflights.add(entries.last_index, sum(map(len, entries.payloads)))


def _send_commit(st: RaftState, progress: Progress) -> None:
    """Send a peer a commit notification. It leaves last and requests no response.

    It therefore confirms no round, and reuses the number of a round that was already sent. Nothing
    is sent if the window is full: a peer that answers gets the commit index with the waiting
    entries, and a peer that is gone would get one message per commit.
    """
    if progress.state is _REPLICATE and not progress.inflights.is_full(st.settings):
        empty = Entries(progress.next_index, [], [])
        _send_append(st, progress, empty, progress.sent_round, news=True)


def _send_append(
    st: RaftState, progress: Progress, entries: Entries, round_: int, *, news: bool = False
) -> None:
    commit_index, prev_index = st.commit_index, entries.first_index - 1
    prev_term = st.log.term(prev_index) if prev_index else 0
    assert prev_term is not None, (prev_index, st.log.compacted, st.log.last_index)
    progress.sent_commit, progress.sent_round = commit_index, round_
    peer = progress.peer
    st.send(
        AppendEntries(
            st.me, peer, st.term, prev_index, prev_term, commit_index, round_, entries, news
        )
    )


# The follower's side


def on_append_entries(st: RaftState, m: AppendEntries) -> None:
    """Append the leader's entries where the logs match, and acknowledge what matched.

    Entries before the start of this log always match, because they are committed and in a snapshot.
    Invariant: never removes an entry at or below `commit_index`. Removes entries only from the
    first real conflict on, so an old or overlapping append removes nothing.
    Durability: the acknowledgement goes to `messages_after_persist`.
    Source: Raft §5.3, Fig. 2 "AppendEntries RPC", receiver rules 1–5.
    """
    if m.term < st.term:
        _refuse_term(st, m)  # the response tells a deposed leader to step down
        return
    hear_leader(st, m.src, m.term)
    st.told_commit, st.told_ms = m.leader_commit, st.now_ms
    log, prev_index = st.log, m.prev_log_index
    if log.term(prev_index) != m.prev_log_term and prev_index >= log.compacted.index:
        # The consistency check has failed. Only the same index with the same term proves that both
        # logs are equal up to there (Log Matching).
        assert prev_index > log.compacted.index, "a leader contradicts a compacted entry"
        _refuse(st, m)
        return
    _append_new(st, m)
    last_new_index = m.last_new_index
    # A follower commits only on the leader's word: client-confirmed reads rely on it
    # (ADR 18).
    # Entries after `last_new_index` were not compared, and may be left from another leader.
    advance_commit(st, min(m.leader_commit, last_new_index))
    if not m.news:  # a commit notification asks for no response
        match_index = last_new_index if st.ack_limit is None else min(last_new_index, st.ack_limit)
        _answer(st, m, success=True, match_index=match_index)


def hear_leader(st: RaftState, leader: MemberId, term: int) -> None:
    """Handle a message that only the leader of `term` sends, and follow that leader (Raft §5.2)."""
    if term > st.term or st.role is not _FOLLOWER or st.leader_id != leader:
        same_term = term == st.term
        assert not (same_term and st.role is Role.LEADER), f"two leaders in term {term}"
        assert not same_term or st.leader_id in (NOBODY, leader), f"two leaders in term {term}"
        reason = Reason.LEADER_FOUND if same_term else Reason.HIGHER_TERM
        election.step_down(st, term, leader=leader, reason=reason, peer=leader)
    st.leader_contact_ms = st.now_ms
    roles.reset_election_timer(st)
    leases.promise(st)
    if st.hint is not None:
        hints.cancel_hint(st, leader, term)


def _append_new(st: RaftState, m: AppendEntries) -> None:
    """Append missing entries; replace conflicting ones (Fig. 2, rules 3 and 4)."""
    log = st.log
    conflict = log.find_conflict(m.entries)
    if conflict is None:
        return  # a heartbeat, or entries that the log already has
    if conflict <= log.last_index:
        assert conflict > st.commit_index, "a leader contradicts a committed entry"
        truncated = EntriesTruncated(conflict, log.last_index, m.src)
        log.truncate_from(conflict)
        membership.on_truncated(st, conflict)  # a configuration goes with its entry
        st.notices.append(truncated)
    first_index, terms, payloads = m.entries
    if skip := conflict - first_index:
        terms, payloads = terms[skip:], payloads[skip:]
    log.append(terms, payloads)
    st.notices.append(EntriesAppended(conflict, log.last_index, m.src, runs(terms)))
    membership.on_appended(st, conflict, payloads)


def _refuse_term(st: RaftState, m: AppendEntries) -> None:
    """Reject an append of an earlier term, without echoing its round.

    Rounds start over in each term, and the response carries the current one. If the sender leads
    again by then, the old round would confirm a read that began after this response was sent.
    """
    _answer(st, m._replace(round=0), success=False)


def _refuse(st: RaftState, m: AppendEntries) -> None:
    """Reject an append, with a hint at the index to try next (Raft §5.3, fast backtracking)."""
    mine = st.log.term(m.prev_log_index)
    if mine is None:  # the log is too short
        conflict_index, conflict_term = st.log.last_index + 1, 0
    else:
        # The leader can skip the whole term, instead of one entry per round trip.
        conflict_index = st.log.first_index_of_term(m.prev_log_index)
        conflict_term = mine
    _answer(st, m, success=False, conflict_index=conflict_index, conflict_term=conflict_term)


def _answer(
    st: RaftState,
    m: AppendEntries,
    *,
    success: bool,
    match_index: int = 0,
    conflict_index: int = 0,
    conflict_term: int = 0,
) -> None:
    assert match_index <= st.log.last_index
    st.send(
        AppendEntriesResponse(
            st.me,
            m.src,
            st.term,
            success,
            match_index,
            conflict_index,
            conflict_term,
            m.round,
            st.settings.level,
            st.settings.class_version,
            st.now_ms < st.clients_until_ms,
            leases.promise_ms(st.settings),
            st.settings.lease_drift_percent,
        )
    )


def advance_commit(st: RaftState, index: int) -> None:
    """Raise the commit index. It never decreases: a lower or equal `index` changes nothing."""
    if index > st.commit_index:
        assert index <= st.log.last_index, (index, st.log.last_index)
        old, st.commit_index = st.commit_index, index
        st.notices.append(CommitAdvanced(old, index))
        configuration = st.configurations.newest
        if configuration.index > old:
            membership.on_committed(st, old, index)
        if configuration.outgoing or configuration.joining:
            reconfiguration.on_committed(st)


# The leader's side: responses


def on_append_entries_response(st: RaftState, m: AppendEntriesResponse) -> None:
    """Update the peer's progress, and with it the commit index.

    Responses from other terms are ignored: an acknowledgement to an earlier leader says nothing
    about this log (openraft cecb5de8). So is the rejection of an earlier term's append, although it
    carries the current term: up to 0.5.0, followers echo that append's round in it.
    """
    if m.term > st.term:
        election.step_down(st, m.term, leader=NOBODY, reason=Reason.HIGHER_TERM, peer=m.src)
        return
    leadership = st.leadership
    if m.term < st.term or leadership is None or not (m.success or _rejects_log(m)):
        return
    progress = leadership.progress.get(m.src) or _progress_if_leaving(leadership, m.src)
    if progress is None or m.match_index > st.log.last_index:
        return  # not a member, or not an answer to anything that this leader sent
    progress.on_contact(st.now_ms, st.election_min_ms)
    if progress.acked_round < m.round <= leadership.round:
        # A rejection counts too: it shows that the peer still follows this term.
        progress.acked_round = m.round
        leases.on_round_answered(st, leadership, progress, m)
    if m.has_clients:
        thrift.on_clients(st, leadership, progress)
    if m.success:
        rose = progress.on_accepted(m.match_index)
        if progress.state is _PROBE and m.round >= progress.probe_round:
            # A peer may acknowledge less than it has (`Raft.withhold_acks`). If what follows that
            # is compacted, replicating would only start the next probe: wait for heartbeats.
            if not progress.match_index < st.log.compacted.index < progress.next_index:
                _change(st, progress, _REPLICATE, "accepted")
        elif progress.state is _SNAPSHOT:
            maybe_leave_snapshot(st, leadership, progress)
        if rose and m.match_index > st.commit_index:
            maybe_commit(st)
        if progress.catch_up is not None:
            reconfiguration.on_progress(st, progress)
    elif m.round >= progress.probe_round and progress.state is not _SNAPSHOT:
        _back_up(st, leadership, progress, m)


def _rejects_log(m: AppendEntriesResponse) -> bool:
    """Return whether a rejection is about the log, and so answers an append of its own term."""
    return m.conflict_index > 0


def maybe_leave_snapshot(st: RaftState, leadership: Leadership, progress: Progress) -> None:
    """Resume sending entries if the log still reaches back to the peer's match index."""
    if progress.match_index >= st.log.compacted.index:
        leave_snapshot(st, leadership, progress, "installed")


def leave_snapshot(st: RaftState, leadership: Leadership, progress: Progress, reason: str) -> None:
    """Probe a peer after a snapshot, from the first entry that it may lack."""
    if progress.state is _SNAPSHOT:
        _probe(st, leadership, progress, reason)


def _probe(st: RaftState, leadership: Leadership, progress: Progress, reason: str) -> None:
    """Search for the match point, from the first retained entry that is not acknowledged.

    The peer may still answer earlier messages, including heartbeats for index 0. A new round
    tells the answers apart.
    """
    rounds.next_round(st, leadership)
    progress.probe_round = leadership.round
    next_index = max(progress.match_index, st.log.compacted.index) + 1
    _change(st, progress, _PROBE, reason, next_index)


def _progress_if_leaving(leadership: Leadership, peer: MemberId) -> Progress | None:
    leaving = leadership.leaving.get(peer)
    return None if leaving is None else leaving.progress


def _back_up(
    st: RaftState, leadership: Leadership, progress: Progress, m: AppendEntriesResponse
) -> None:
    """Lower `next_index` after a rejection; ignore rejections of outdated appends.

    Everything sent from here on has a new round, and answers to earlier rounds no longer decide how
    to send to this peer. Otherwise, when messages overtake each other, each late acceptance would
    send the whole window again and each late refusal would take that back: one append became
    hundreds.

    If the leader has the conflicting term too, the logs may agree up to its last entry of that
    term. Otherwise they cannot agree before the peer's first entry of it. If that index is
    compacted, no append can find the match point, and the peer needs a snapshot (Raft §7).

    Some refusals belong to appends from before the last step back: those that report a short log or
    another term at an index that was acknowledged since, and those that would not lower
    `next_index`. Acknowledged entries are durable, so the leader never goes back below them. A
    peer that has lost some is refused before it gets here (`zraft.node.server.members.rollbacks`).
    """
    target, compacted_index = m.conflict_index, st.log.compacted.index
    # If the target's own term is compacted, the run that starts there must reach the compacted
    # entry, which is acknowledged and known.
    acknowledged = compacted_index <= progress.match_index and target <= progress.match_index
    if acknowledged and st.log.term(max(target, compacted_index)) != m.conflict_term:
        return
    if m.conflict_term != 0:
        last_of_term = st.log.last_index_of_term(m.conflict_term)
        if last_of_term is not None and target <= last_of_term < progress.next_index - 1:
            target = last_of_term + 1
        target = max(target, progress.match_index + 1)
    if target >= progress.next_index:
        return
    rounds.next_round(st, leadership)
    progress.probe_round = leadership.round
    leadership.burst.interrupt()
    if target <= compacted_index:
        # No append can help: the entries that the peer lacks exist only in the snapshot.
        _change(st, progress, _SNAPSHOT, "compacted")
        st.send_snapshots.append(progress.peer)
    elif progress.state is _PROBE:
        progress.become_probe(target)
    else:
        _change(st, progress, _PROBE, "refused", target)


def _change(
    st: RaftState, progress: Progress, new: ProgressState, reason: str, next_index: int = 0
) -> None:
    old, progress.is_deferred = progress.state, False
    match new:
        case ProgressState.REPLICATE:
            progress.become_replicate()
        case ProgressState.PROBE:
            progress.become_probe(next_index)
        case ProgressState.SNAPSHOT:
            progress.become_snapshot()
    st.notices.append(
        ProgressChanged(progress.peer, old.value, new.value, progress.match_index, reason)
    )


def on_peer_down(st: RaftState, peer: MemberId) -> None:
    """Probe a peer whose process is gone: what was in flight to it is lost."""
    leadership = st.leadership
    if leadership is None:
        return
    progress = leadership.progress.get(peer)
    if progress is not None and progress.state is _REPLICATE:
        leadership.burst.interrupt()
        # Not below what is compacted: the answer to the probe tells whether it needs a snapshot.
        next_index = max(progress.match_index, st.log.compacted.index) + 1
        _change(st, progress, _PROBE, "peer_down", next_index)


def on_persisted(st: RaftState, leadership: Leadership) -> None:
    """Count the leader's own disk. That commits nothing unless a peer was faster, or none votes."""
    for progress in leadership.progress.values():
        if progress.match_index > st.commit_index:
            break
    else:
        if not st.decides_alone:
            return
    maybe_commit(st)


def maybe_commit(st: RaftState) -> None:
    """Commit what a quorum has on disk; count only entries of the current term.

    Earlier entries are committed together with them, never on their own: Figure 8 (Raft §5.4.2). A
    commit may end a joint configuration. What the new voters alone have is then committed too.
    """
    leadership = st.leadership
    assert leadership is not None
    matches = {peer: progress.match_index for peer, progress in leadership.progress.items()}
    matches[st.me] = st.log.persisted_index  # not `last_index`: a crash loses what is unsynced
    configuration = st.configurations.newest
    index = reached_by_quorum(matches, configuration)
    # An entry of an earlier term is not safe on a majority: a node whose last entry has a later
    # term could still win an election, and overwrite it.
    if index > st.commit_index and st.log.term(index) == st.term:
        thrift.on_quorum(st, leadership, index)
        advance_commit(st, index)
        if st.configurations.newest is not configuration:
            maybe_commit(st)


# The leader's side: CheckQuorum


def quorum_contact_ms(st: RaftState, leadership: Leadership) -> int:
    """Return the time of the last contact with a quorum. This node counts as contacted now."""
    contacts = {peer: progress.alive_ms for peer, progress in leadership.progress.items()}
    contacts[st.me] = st.now_ms
    return reached_by_quorum(contacts, st.configuration)


def on_flow(st: RaftState, peer: MemberId) -> None:
    """Postpone the timeout of a leader or follower whose heartbeats wait behind a large message.

    Only liveness may rest on this. It confirms no round and makes no lease promise.
    """
    if st.leadership is not None:
        if (progress := st.leadership.progress.get(peer)) is not None:
            progress.flow_ms = st.now_ms
    elif st.role is _FOLLOWER and peer == st.leader_id and st.hint is None:
        st.leader_contact_ms = st.flow_ms = st.now_ms
        roles.reset_election_timer(st)


def check_quorum(st: RaftState) -> None:
    """Step down after the maximum election timeout without quorum contact (thesis §6.2)."""
    leadership = st.leadership
    assert leadership is not None
    limit_ms = st.election_max_ms
    deadline_ms = quorum_contact_ms(st, leadership) + limit_ms
    if st.now_ms < deadline_ms:
        leadership.check_quorum_ms = deadline_ms
        st.grace_used = False
        return
    heard = tuple(
        progress.peer
        for progress in leadership.progress.values()
        if st.now_ms - progress.alive_ms < limit_ms
    )
    st.notices.append(QuorumLost(st.term, heard))
    roles.become_follower(st, st.term, leader=NOBODY, reason=Reason.QUORUM_LOST)
