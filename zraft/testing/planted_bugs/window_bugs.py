"""Planted bugs in fetching entries from disk. `catalog` names them."""

from __future__ import annotations

from zraft.core import replication
from zraft.core.model import NOBODY, Entries, Fetch
from zraft.core.progress import Progress
from zraft.core.raft import Raft
from zraft.storage.spans import SpanIndex

_on_fetched = Raft.on_fetched


def send_without_leading(self: Raft, fetch: Fetch, entries: Entries, *, now_ms: int) -> None:
    """Send fetched entries to their peer, even if this node has stepped down since it asked."""
    st = self._enter(now_ms)
    if st.leadership is None and fetch.peer != NOBODY and fetch.first_index >= st.log.first_index:
        replication._send_append(st, Progress(fetch.peer, fetch.first_index, now_ms), entries, 0)
    else:
        _on_fetched(self, fetch, entries, now_ms=now_ms)


def keep_replaced_spans(self: SpanIndex, index: int) -> None:
    """Go on finding overwritten entries where they were first written."""
