"""Telling whether a node has died for lack of memory."""

import os
import re
import resource

from zraft.protocol.supervisor import LastExit
from zraft.system.memory import memory_limits, oom_kills

# The last words of Python, of a system call, of libzmq and of C++.
_FAILED_ALLOCATION = re.compile(
    r"\bMemoryError\b|[Cc]annot allocate memory|OUT OF MEMORY|bad_alloc"
)
_LAST_LINES = 3  # what, why and try
_NEAR_LIMIT = 0.7  # an rlimit also counts pages that are not resident
KILL_EXPIRY_MS = 5_000  # a large process needs seconds to end after the kernel has killed it


class OomDetector:
    """Under an rlimit, an allocation fails. Otherwise the kernel kills, and only counts that."""

    def __init__(self) -> None:
        self._explained_kills = oom_kills()
        self._earlier_kills = self._explained_kills  # the count at the last look
        self.next_look_ms = 0

    def on_timer(self, now_ms: int) -> None:
        """Forget the kills that no exit has followed since the last look.

        The kernel counts for the whole cgroup, so those kills ended other programs.
        """
        if now_ms >= self.next_look_ms:
            self.next_look_ms = now_ms + KILL_EXPIRY_MS
            self._explained_kills = max(self._explained_kills, self._earlier_kills)
            self._earlier_kills = oom_kills()

    def explains(self, last: LastExit) -> bool:
        """Return whether memory caused an exit that was not requested. Ask once for each."""
        if last.code is None and last.signal in {"SIGKILL", None}:  # None: it was adopted
            if oom_kills() > self._explained_kills:
                self._explained_kills += 1
                return True
            if last.signal:
                return False
        if last.signal == "SIGSEGV" and _came_near_rlimit():  # some C code ignores that it failed
            return True
        words = [last.reason, *last.stderr_tail.splitlines()[-_LAST_LINES:]]
        return last.code != 0 and any(map(_FAILED_ALLOCATION.search, words))


def _came_near_rlimit() -> bool:
    """Return whether a child that has ended nearly used up an rlimit that it had inherited."""
    peak_bytes = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss << 10
    rlimits = [limit for limit in memory_limits(os.getpid()) if not limit.is_shared]
    return any(peak_bytes > _NEAR_LIMIT * (one.limit_bytes - one.mapped_bytes) for one in rlimits)
