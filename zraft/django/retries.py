"""Retries a write that has lost a race with another writer."""

import random
from collections.abc import Iterator

from zraft import clock
from zraft.errors import Busy

PATIENCE_MS = 20_000  # less than gunicorn gives a worker
MAX_PAUSE_MS = 50


def attempts() -> Iterator[None]:
    """Yield at once, and then after random pauses. Raise Busy in the end."""
    ends_ms, pause_ms = clock.now_ms() + PATIENCE_MS, 1
    while clock.now_ms() < ends_ms:
        yield
        clock.pause(random.SystemRandom().uniform(0, pause_ms))  # forks must not pause alike
        pause_ms = min(2 * pause_ms, MAX_PAUSE_MS)
    raise Busy(
        "a value was not written to the cache",
        why=f"other writers came first for {PATIENCE_MS // 1000} s",
        try_="write less to this key, or raise MAX_BYTES",
    )
