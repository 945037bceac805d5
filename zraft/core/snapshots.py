"""The core's part in snapshots: log compaction and installation (Raft §7, Fig. 13; thesis ch. 5).

The core never sees a snapshot's bytes. The node takes a snapshot at an applied index, stores it,
sends it and receives it. It reports durable snapshots to the core, which updates the log:

    on_saved      a snapshot of this node is durable: compact the log before it
    on_received   a leader's snapshot is durable: it replaces a log that cannot continue

A node whose code cannot reproduce a result *wants* a snapshot although its log is whole. That one
replaces the state. The entries after it stay, because the node has acknowledged them.

The log keeps entries that followers still need, up to a limit. Otherwise a follower that lags by
one second would cost a whole snapshot.
"""

from zraft.core import election, replication, thrift
from zraft.core.messages import InstallSnapshot, InstallSnapshotResponse
from zraft.core.model import NOBODY, MemberId, Reason, SnapshotMeta
from zraft.core.notices import LogCompacted, SnapshotIgnored, SnapshotInstalled
from zraft.core.progress import Progress, ProgressState
from zraft.core.state import RaftState

TRIM_ENTRIES = 8_192
"""How many entries are freed at a time: about a millisecond of work."""

# Snapshots of this node


def on_saved(st: RaftState, meta: SnapshotMeta) -> int:
    """Record that a local snapshot is durable; return the first index that stays in the log.

    `trim` compacts the log in memory; its first slice is done here. A snapshot older than the known
    one changes nothing.
    """
    assert meta.index <= st.applied_index, (meta.index, st.applied_index)
    if st.snapshot is not None and meta.index <= st.snapshot.index:
        return max(st.keep_from, st.log.first_index)
    assert st.log.term(meta.index) == meta.term, "a snapshot of another log"
    st.snapshot = meta
    return _compact(st, meta, _first_to_keep(st, meta.index))


def on_unreadable(st: RaftState, index: int) -> int:
    """Compact the log through an applied entry, now or with the first snapshot that covers it.

    Returns the first index that stays in the log.
    """
    assert index <= st.applied_index, (index, st.applied_index)
    st.unreadable_index = max(st.unreadable_index, index)
    return st.log.first_index if st.snapshot is None else _compact(st, st.snapshot, 0)


def _compact(st: RaftState, snapshot: SnapshotMeta, keep_from: int) -> int:
    """Start the log at `keep_from`, or after an unreadable entry; return its first index."""
    unreadable_index = min(st.unreadable_index, snapshot.index)
    if unreadable_index >= keep_from:
        keep_from = unreadable_index + 1
        if st.leadership is not None:
            thrift.release(st.leadership)  # what was deferred may be compacted
    keep_from = min(keep_from, st.log.persisted_index + 1)
    if keep_from > max(st.keep_from, st.log.first_index):
        st.keep_from = keep_from
        st.notices.append(LogCompacted(keep_from, snapshot.index))
    trim(st, TRIM_ENTRIES)
    return max(st.keep_from, st.log.first_index)


def trim(st: RaftState, max_entries: int) -> bool:
    """Drop a limited number of entries that are in a snapshot; return whether there are more.

    Freeing a million entries takes longer than a heartbeat can wait. Released entries do not count:
    they have no payloads to free, and must be gone before the disk deletes them.
    """
    index = min(st.keep_from - 1, st.log.released_index + max_entries)
    if index > st.log.compacted.index:
        st.log.compact(index)
        st.configurations.compact(index)
    return index < st.keep_from - 1


def _first_to_keep(st: RaftState, index: int) -> int:
    """Return where the log will start, with `index` in a snapshot.

    Every node keeps a trailing window, because the next leader may need it. A leader also keeps
    what a peer has not acknowledged, or what follows the snapshot that the peer receives, if that
    fits the limit. A follower that lags further needs a snapshot anyway, so nothing is kept for it.
    What the leader itself has deferred for a peer stays in any case; it is at most one batch.
    """
    log, settings = st.log, st.settings
    first = log.index_within(index, settings.trailing_entries, settings.trailing_bytes)
    if st.leadership is None:
        return first
    peers = st.leadership.progress.values()
    first = min([first, *(progress.next_index for progress in peers if progress.is_deferred)])
    for progress in sorted(peers, key=_needs):
        needed = _needs(progress)
        if needed >= first:
            break
        if needed >= log.first_index and log.size_bytes(needed, index) <= settings.held_bytes:
            return needed
    return first


def _needs(progress: Progress) -> int:
    """Return the first index that a peer still needs as an entry."""
    return max(progress.match_index, progress.snapshot_index) + 1


# Receiving


def on_install_snapshot(st: RaftState, m: InstallSnapshot) -> None:
    """Hand out a chunk to be stored, or respond that this node does not need the snapshot.

    A chunk counts as contact with the leader, like an append. An older snapshot never replaces what
    is committed here. If the log has the last included entry, it keeps everything, including later
    entries: by Log Matching it agrees with the snapshot up to there (Fig. 13, rule 6).
    Durability: the answer goes to `messages_after_persist`.
    Source: Raft §7, Fig. 13 "InstallSnapshot RPC".
    """
    if m.term < st.term:
        _answer(st, m.src, m.last_included_index, m.last_included_term, installed=False)
        return
    replication.hear_leader(st, m.src, m.term)
    reason = _covered(st, m.last_included_index, m.last_included_term)
    if reason is None:
        st.chunks.append(m)
        return
    st.notices.append(SnapshotIgnored(m.last_included_index, m.src, reason))
    _answer(st, m.src, m.last_included_index, m.last_included_term, installed=True)


def on_received(st: RaftState, meta: SnapshotMeta) -> None:
    """Record that a peer's snapshot is complete, verified and durable in its file.

    It replaces the log, unless its content arrived in another way in the meantime. Everything in it
    is now committed. `Ready.restore` loads it into the state machine.
    """
    log = st.log
    assert log.saved_index == log.last_index, "the log must be persisted first"
    assert meta.term <= st.term, (meta.term, st.term)
    reason = _covered(st, meta.index, meta.term)
    if reason is None:
        dropped = 0
        if _lacks_last_entry(st, meta):
            dropped = log.last_index - log.compacted.index
            log.restart_after(meta.last_id)
            st.configurations.restore(meta.configuration)
        st.wanted_snapshot_index = 0
        st.snapshot = st.installing = meta
        st.apply_fetch = st.fetched = None  # the snapshot covers those entries
        replication.advance_commit(st, meta.index)
        st.notices.append(SnapshotInstalled(meta.index, meta.term, dropped))
    else:
        st.notices.append(SnapshotIgnored(meta.index, st.leader_id, reason))
    if st.leader_id not in (NOBODY, st.me):
        _answer(st, st.leader_id, meta.index, meta.term, installed=True)


def _lacks_last_entry(st: RaftState, meta: SnapshotMeta) -> bool:
    """Return whether the log cannot continue a snapshot. That of a node that wanted one can."""
    return st.log.term(meta.index) != meta.term


def _covered(st: RaftState, index: int, term: int) -> str | None:
    """Return why a snapshot up to (index, term) is not needed, or None if it is.

    If the log has that entry, the entry is committed, because another node has it in a snapshot.
    """
    if 0 < st.wanted_snapshot_index <= index:
        return None
    if index <= st.commit_index:
        mine = st.log.term(index)
        assert mine in (term, None), "a snapshot contradicts a committed entry"
        return "committed"
    if st.log.term(index) == term:
        replication.advance_commit(st, index)
        return "in_log"
    return None


def _answer(st: RaftState, dst: MemberId, index: int, term: int, *, installed: bool) -> None:
    st.send(InstallSnapshotResponse(st.me, dst, st.term, index, term, 0, installed))


# The leader's side


def on_install_snapshot_response(st: RaftState, m: InstallSnapshotResponse) -> None:
    """Count the answer as contact; continue with entries once the snapshot is installed.

    Earlier responses (`next_offset`) are for the code that sends the file. As with appends,
    responses from other terms are ignored.
    """
    if m.term > st.term:
        election.step_down(st, m.term, leader=NOBODY, reason=Reason.HIGHER_TERM, peer=m.src)
        return
    leadership = st.leadership
    if m.term < st.term or leadership is None:
        return
    progress = leadership.progress.get(m.src)
    if progress is None or m.last_included_index > st.log.last_index:
        return
    progress.on_contact(st.now_ms, st.election_min_ms)
    if not m.installed:
        return  # the transfer goes on
    rose = progress.on_accepted(m.last_included_index)
    if progress.state is ProgressState.SNAPSHOT:
        replication.maybe_leave_snapshot(st, leadership, progress)
    if rose:
        replication.maybe_commit(st)
    if progress.state is ProgressState.SNAPSHOT:
        # The log was compacted past this snapshot in the meantime: send a newer one.
        st.send_snapshots.append(progress.peer)


def on_sending(st: RaftState, peer: MemberId, index: int) -> None:
    """Record which snapshot a peer is receiving; retain the log after it, up to the limit."""
    leadership = st.leadership
    progress = None if leadership is None else leadership.progress.get(peer)
    if progress is not None and progress.state is ProgressState.SNAPSHOT:
        progress.snapshot_index = index


def on_failed(st: RaftState, peer: MemberId) -> None:
    """Record that a transfer ended without installing the snapshot, and probe the peer.

    If it still lacks compacted entries, it gets a snapshot again. The node decides how often it
    reports this.
    """
    leadership = st.leadership
    progress = None if leadership is None else leadership.progress.get(peer)
    if leadership is not None and progress is not None:
        replication.leave_snapshot(st, leadership, progress, "snapshot_failed")
