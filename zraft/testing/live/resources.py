"""Detects leaks of file descriptors and memory in the nodes of a check run.

A restarted node is compared with its previous process: the limits apply to a node across restarts.
They are generous, because a leader holds more than a follower, and a node that sends a snapshot
holds more than one that does not. A leak of one descriptor or one message per fault exceeds them.
"""

from collections.abc import Mapping
from typing import NamedTuple, Self

import psutil

MORE_DESCRIPTORS = 40
MORE_BYTES = 128 << 20


class Resources(NamedTuple):
    """The resources of one process at one moment."""

    descriptors: int
    rss_bytes: int

    @classmethod
    def of(cls, pid: int) -> Self | None:
        """Return what a process holds, or None if it is gone."""
        try:
            process = psutil.Process(pid)
            return cls(process.num_fds(), process.memory_info().rss)
        except psutil.Error:
            return None


def grown(
    before: Mapping[str, Resources], after: Mapping[str, Resources], *, clients: int = 0
) -> list[str]:
    """Describe what grew beyond its limit; each of the `clients` may have connected since."""
    found: list[str] = []
    for name in sorted(before.keys() & after.keys()):
        old, new = before[name], after[name]
        if new.descriptors > old.descriptors + clients + MORE_DESCRIPTORS:
            found.append(f"{name} holds {new.descriptors} descriptors, {old.descriptors} before")
        if new.rss_bytes > old.rss_bytes + MORE_BYTES:
            mib = new.rss_bytes >> 20
            found.append(f"{name} holds {mib} MiB of memory, {old.rss_bytes >> 20} before")
    return found
