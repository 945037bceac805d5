"""Tells the supervisor, through a file, while a gateway's TLS handshakes all fail."""

import asyncio
import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from zraft import clock

MANY_FAILURES = 5
WINDOW_MS = 30_000
CHECK_S = 1


class HandshakeWatch:
    """Judges the recent handshakes. It has no timer while they succeed."""

    def __init__(self, path: Path, serves_a_client: Callable[[], bool]) -> None:
        self._path = path
        self._serves_a_client = serves_a_client
        self._failures_ms: deque[int] = deque(maxlen=MANY_FAILURES)
        self._success_ms = -WINDOW_MS
        self._error = ""
        self._is_checking = False
        self._published = ""

    def on_handshake(self, error: str) -> None:
        """Take the outcome of a handshake: its error, or nothing."""
        if not error:
            self._success_ms = clock.now_ms()
            return
        self._error = error
        self._failures_ms.append(clock.now_ms())
        if not self._is_checking:
            self._check()

    def _check(self) -> None:
        since_ms = clock.now_ms() - WINDOW_MS
        has_many = len(self._failures_ms) == MANY_FAILURES and self._failures_ms[0] > since_ms
        all_fail = has_many and self._success_ms <= since_ms and not self._serves_a_client()
        error = self._error if all_fail else ""
        if error != self._published:
            with suppress(OSError):  # the next check tries again
                self._path.write_text(f"{os.getpid()} {error}")
                self._published = error
        self._is_checking = has_many or bool(self._published)
        if self._is_checking:
            asyncio.get_running_loop().call_later(CHECK_S, self._check)
