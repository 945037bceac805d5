"""The window: the payloads that stay in memory, and fetching the others from disk.

With `Settings.window_bytes`, applied entries are *released*: the log keeps their terms and sizes,
and only the disk has their payloads. After a start, entries that are not applied may be released
too. The core reads nothing itself. When a follower lags or a start replays the log, it puts a
`Fetch` into a Ready, and goes on with everything else until the answer comes.

Anything may happen before that. So each peer has one current fetch, which ends with the leadership,
and the state machine has one, which ends with a received snapshot. An answer counts only for a
current fetch whose entries are still in the log. These entries cannot have been overwritten in the
meantime: a leader never changes its log, and what is to be applied is committed (ADR 28).
"""

from zraft.core.model import NOBODY, Entries, Fetch
from zraft.core.progress import Progress
from zraft.core.state import RaftState


def release(st: RaftState) -> None:
    """Free the payloads of the applied entries before the window."""
    keep_bytes = st.settings.window_bytes
    # Entries before `keep_from` may be gone from the disk, so they stay until they are trimmed.
    if keep_bytes is not None and st.keep_from <= st.log.compacted.index + 1:
        st.log.release(st.applied_index, keep_bytes)


def fetch_for_peer(st: RaftState, progress: Progress) -> None:
    """Request the next entries of a peer, unless they are on their way."""
    first_index, settings = progress.next_index, st.settings
    if progress.fetch is None or progress.fetch.first_index != first_index:
        last_index = st.log.released_slice_end(first_index, settings.max_batch_bytes)
        progress.fetch = Fetch(progress.peer, st.term, first_index, last_index)
        st.fetches.append(progress.fetch)


def next_committed(st: RaftState) -> Entries | None:
    """Return the next released entries to apply if they have been fetched; else request them."""
    committed, st.fetched = st.fetched, None
    first_index, settings = st.handed_index + 1, st.settings
    if committed is not None:
        assert committed.first_index == first_index, (committed.first_index, first_index)
        st.handed_index = committed.last_index
    elif st.apply_fetch is None:
        last_index = min(
            st.log.released_slice_end(first_index, settings.apply_batch_bytes),
            st.handed_index + settings.apply_batch_entries,
            st.commit_index,
        )
        st.apply_fetch = Fetch(NOBODY, st.term, first_index, last_index)
        st.fetches.append(st.apply_fetch)
    return committed


def is_wanted(st: RaftState, fetch: Fetch) -> bool:
    """Return whether a fetch is current, and its entries are still in the log."""
    if fetch.first_index < st.log.first_index:
        return False
    if fetch.peer == NOBODY:
        return fetch == st.apply_fetch
    progress = progress_of(st, fetch)
    return progress is not None and fetch == progress.fetch


def progress_of(st: RaftState, fetch: Fetch) -> Progress | None:
    """Return the progress of the peer that a fetch is for, if this node replicates to it."""
    if st.leadership is None:
        return None
    leaving = st.leadership.leaving.get(fetch.peer)
    return st.leadership.progress.get(fetch.peer, None if leaving is None else leaving.progress)


def check_answer(st: RaftState, fetch: Fetch, entries: Entries) -> None:
    """Assert that the answer to a wanted fetch is what the log had; a term identifies an entry."""
    assert entries.first_index == fetch.first_index <= entries.last_index <= fetch.last_index
    assert st.log.has_released(entries), f"the disk has other entries than the log: {fetch}"
