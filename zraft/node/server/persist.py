"""Persists a `Ready` with one sync: hard state, a received snapshot's position, and entries."""

from collections.abc import Callable

from zraft.core.ready import Ready
from zraft.events.spec import EventReporter
from zraft.node.server.ports import Limits
from zraft.storage.base import Storage


def persist(
    ready: Ready,
    storage: Storage,
    clock_ns: Callable[[], int],
    limits: Limits,
    emit: EventReporter,
) -> int:
    """Make `ready` durable, and return how many ms that took. No response may be sent before.

    The log is first reset to start after `ready.snapshot`; then the entries are appended.

    Raises:
        StorageError: the write failed. The node has sent nothing yet, and must stop.
    """
    started_ns, entries = clock_ns(), ready.entries
    if ready.snapshot is None:
        storage.save(ready.hard_state, entries)
    else:
        if ready.hard_state is not None:
            storage.save(ready.hard_state, None)
        storage.install(ready.snapshot)
        if entries is not None:
            storage.save(None, entries)
    storage.sync()
    elapsed_ms = (clock_ns() - started_ns) // 1_000_000
    if elapsed_ms >= limits.sync_slow_ms:
        size_bytes = 0 if entries is None else sum(map(len, entries.payloads))
        emit("storage.sync_slow", elapsed_ms=elapsed_ms, bytes=size_bytes)
    return elapsed_ms
