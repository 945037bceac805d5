"""Crash points: named points in the code at which a node kills itself, to test recovery.

    crashpoints.reach("wal.batch.written")

Each point is before or after a persist, a send or an apply. An unused one costs a call that
compares two strings (about 50 ns, checked by tests/unit/faults/test_crashpoints.py). Code that
handles single entries or messages tests `if crashpoints.armed:` first, which avoids most of that.

An armed point kills the process with SIGKILL, so that it cannot flush, close or send anything. It
only leaves one line in the process's err file, as an explanation. While the node's writes are
tracked, the point cuts its power instead.

Only one point can be armed at a time. It belongs to the process, not to its directory, so a
restarted node has none.
"""

import os
import signal
from collections.abc import Callable
from typing import Final

POINTS: Final[dict[str, str]] = {
    "wal.batch.before-write": "A batch of the log is about to be written.",
    "wal.batch.written": "A batch is written but not synced: a part of it may survive.",
    "wal.batch.synced": "A batch is durable, but nothing was acknowledged.",
    "wal.seal.before": "A segment is full, but not sealed yet.",
    "wal.seal.synced": "A segment is sealed, but the next one does not exist yet.",
    "wal.segment.before-header": "The next segment has a temporary name, but no header yet.",
    "wal.segment.header-written": "The next segment's header is written, but not synced.",
    "wal.segment.header-synced": "The next segment is complete, but still has its temporary name.",
    "wal.segment.renamed": "The next segment has its final name, but the directory is not synced.",
    "wal.segment.ready": "The next segment is durable, but the batch that needs it is not written.",
    "wal.fill.file-made": "A file for the next segment exists: empty, with a temporary name.",
    "wal.fill.zeroed": "Zeros were written ahead of the log, but not synced.",
    "wal.fill.synced": "Zeros ahead of the log are durable.",
    "persist.vote.before": "A term or vote is about to be persisted.",
    "persist.vote.done": "A term or vote is durable, but its answer or request was not sent.",
    "persist.entries.before": "Entries are about to be persisted.",
    "persist.entries.done": "Entries are durable, but no answer was sent.",
    "flush.before-send": "A flush has work to do, but has not started it.",
    "flush.sent": "Messages that need not wait for the disk were sent; nothing is persisted.",
    "send.one": "One message was sent; others of the same turn may not have been.",
    "flush.before-answers": "Messages that had to wait for the disk are about to be sent.",
    "flush.answers-sent": "Votes and acknowledgements were sent, but the core has not advanced.",
    "flush.advanced": "The core counts what is durable, but nothing is applied yet.",
    "apply.before-entry": "A committed entry is about to be applied.",
    "apply.entry-applied": "An entry is applied, but its client has no answer.",
    "apply.slice-done": "A batch of entries is applied, but no reply was sent.",
    "snapshot.begun": "A snapshot was frozen, but its file is empty.",
    "snapshot.chunk-written": "Part of a snapshot is written, under a temporary name.",
    "snapshot.before-finish": "A snapshot is completely written, but not durable.",
    "snapshot.file-durable": "A snapshot is durable, but the log is not compacted yet.",
    "snapshot.log-cut": "The log on disk is compacted up to a snapshot.",
    "install.chunk-stored": "A chunk of a leader's snapshot is stored, but not acknowledged.",
    "install.file-durable": "A leader's snapshot is durable, but the log is still the old one.",
    "install.persisted": "The log starts after a leader's snapshot, but the state is the old one.",
    "install.restored": "The state was restored from a leader's snapshot.",
    "state.committed": "A durable machine has committed a group of commands, without a sync.",
    "state.synced": "A durable machine's files are synced, but no snapshot says so yet.",
    "state.notes-forgotten": "A durable machine has dropped notes that a checkpoint covers.",
    "state.discarded": "A durable machine's files are deleted, to be restored from a snapshot.",
    "state.staged": "A durable machine's files are restored, but under a temporary name.",
    "reply.before-send": "Replies to clients are collected, but none was sent.",
    "reply.sent": "Replies to clients were sent.",
    "forward.before-send": "A client's request is about to be forwarded to the leader.",
    "forward.sent": "A client's request was forwarded, but the leader has not answered yet.",
}
"""Every crash point, with its description."""

armed = ""
"""The point at which this process will kill itself, or "". `arm` sets it."""

instead_of_kill: Callable[[], None] | None = None
"""Another way for this process to end at the armed point."""

_before_end: Callable[[], None] | None = None


def arm(point: str, before_end: Callable[[], None] | None = None) -> None:
    """Kill this process when it next passes `point`; an empty name disarms.

    At the point, `before_end` is called first.

    Raises:
        KeyError: there is no such point.
    """
    global armed, _before_end  # a plain attribute makes unused points free
    if point:
        POINTS[point]
    armed, _before_end = point, before_end


def reach(point: str) -> None:
    """Kill this process if this point is armed."""
    if point != armed:
        return
    if _before_end is not None:
        _before_end()
    os.write(2, f"crash point {point}: {POINTS[point]}\n".encode())
    if instead_of_kill is not None:
        instead_of_kill()
    os.kill(os.getpid(), signal.SIGKILL)
