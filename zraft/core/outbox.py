"""Collects the core's pending output into a `Ready` (see `zraft.core.ready` for the contract).

Appends, rounds and ReadIndex requests are created here, not when their cause occurs, so the output
of one iteration of the loop is sent as one batch.
"""

from zraft.core import reads, reconfiguration, replication, transfer, window
from zraft.core.model import Entries, HardState, SnapshotMeta
from zraft.core.ready import Ready
from zraft.core.state import RaftState


def take(st: RaftState) -> Ready | None:
    """Return all pending output and mark it as handed out; None if there is none."""
    leadership = st.leadership
    if leadership is not None:
        if leadership.open_read_id or leadership.asked_reads or leadership.heartbeat_due:
            reads.open_round(st, leadership)  # first, so that the appends carry the new round
        replication.replicate(st, leadership)
        if leadership.transfer is not None:
            transfer.maybe_hand_over(st, leadership)
        if leadership.pending_reads:
            reads.maybe_confirm(st, leadership)
        if st.me not in st.configurations.newest.voters:
            reconfiguration.maybe_leave(st)
    elif st.open_ask_id is not None:
        reads.ask_leader(st)
    log, durable = st.log, st.durable
    entries = None if log.saved_index == log.last_index else log.take_unsaved()
    restore = None if st.installing is None else _next_restore(st)
    can_apply = st.handed_index == st.applied_index < st.commit_index  # one batch at a time
    committed = _next_committed(st) if can_apply else None
    voted = durable.term != st.term or durable.voted_for != st.voted_for
    if not (entries or committed or restore or voted) and _is_outbox_empty(st):
        return None
    ready = Ready(  # without keywords, which are slow
        st.messages,
        HardState(st.term, st.voted_for) if voted else None,
        entries,
        restore if restore and restore.last_id == log.compacted else None,
        st.messages_after_persist,
        st.messages_after_replies,
        restore,
        committed,
        st.aborted_term,
        st.reads,
        st.aborted_reads,
        st.chunks,
        st.send_snapshots,
        st.notices,
    )
    if voted and durable.term < st.term:
        # Messages carry a term that is not durable yet, so they wait for the sync too.
        ready.messages_after_persist = ready.messages + ready.messages_after_persist
        ready.messages = []
    st.messages, st.messages_after_persist, st.messages_after_replies = [], [], []
    st.reads, st.aborted_reads, st.notices = [], [], []
    st.chunks, st.send_snapshots = [], []
    if st.fetches:
        ready.fetches, st.fetches = st.fetches, []
    st.aborted_term = None
    return ready


def _is_outbox_empty(st: RaftState) -> bool:
    """Return whether there are no messages, answers or notices to hand out."""
    return not (
        st.messages
        or st.messages_after_persist
        or st.messages_after_replies
        or st.notices
        or st.reads
        or st.aborted_reads
        or st.chunks
        or st.send_snapshots
        or st.fetches
        or st.aborted_term is not None
    )


def _next_restore(st: RaftState) -> SnapshotMeta | None:
    """Return the snapshot to restore, once. It supersedes all batches handed out before."""
    restore, st.installing = st.installing, None
    if restore is not None:
        st.handed_index = restore.index
    return restore


def _next_committed(st: RaftState) -> Entries | None:
    """Return the next batch to apply, if it is in memory. The previous one must be applied."""
    if st.handed_index < st.log.released_index:
        return window.next_committed(st)
    committed = st.log.slice(
        st.handed_index + 1,
        st.commit_index,
        st.settings.apply_batch_bytes,
        st.settings.apply_batch_entries,
    )
    st.handed_index += len(committed.terms)
    return committed
