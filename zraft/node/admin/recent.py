"""How much a node's counters have grown lately, for checks that ask only once.

The counters are sampled when the status is requested, which the supervisor does regularly.
So no iteration of the loop pays for it.
"""

from collections import deque
from collections.abc import Mapping

WINDOWS_MS = {
    "storage.syncs": 60_000,
    "storage.slow_syncs": 60_000,
    "leader.changes": 900_000,
    "leader.unplanned_changes": 900_000,
}
SAMPLE_MS = 4_000


class RecentCounts:
    """The samples of the counters in `WINDOWS_MS`."""

    def __init__(self, now_ms: int) -> None:
        self._samples = {name: deque([(now_ms, 0)]) for name in WINDOWS_MS}

    def update(self, counters: Mapping[str, int], now_ms: int) -> dict[str, int]:
        """Return each counter's growth since the oldest sample within its window."""
        for name, samples in self._samples.items():
            if now_ms - samples[-1][0] >= SAMPLE_MS:
                samples.append((now_ms, counters[name]))
            while now_ms - samples[0][0] > WINDOWS_MS[name]:
                samples.popleft()
        return {name: counters[name] - samples[0][1] for name, samples in self._samples.items()}
