"""Telling whether a node has died for lack of memory."""

from __future__ import annotations

import re

from zraft.protocol.supervisor import LastExit
from zraft.system.memory import oom_kills

# The last words of Python, of a system call, of libzmq and of C++.
_FAILED_ALLOCATION = re.compile(r"\bMemoryError\b|Cannot allocate memory|OUT OF MEMORY|bad_alloc")
_LAST_LINES = 3  # what, why and try


class OomDetector:
    """Under an rlimit, an allocation fails. Otherwise the kernel kills, and only counts that."""

    def __init__(self) -> None:
        self._explained_kills = oom_kills()

    def explains(self, last: LastExit) -> bool:
        """Return whether memory caused an exit that was not requested. Ask once for each."""
        if last.code is None and last.signal in {"SIGKILL", None}:  # None: it was adopted
            if oom_kills() > self._explained_kills:
                self._explained_kills += 1
                return True
            if last.signal:
                return False
        words = [last.reason, *last.stderr_tail.splitlines()[-_LAST_LINES:]]
        return last.code != 0 and any(map(_FAILED_ALLOCATION.search, words))
