"""Cumulative histograms of durations.

Unlike a maximum since the start, increasing counters can be compared between two moments. A short
duration, which is the normal case, costs one comparison.
"""

from bisect import bisect_left

LIMITS_MS = (10, 20, 50, 75, 125)
SYNC_LIMITS_MS = tuple(1 << power for power in range(14))
"""For syncs of the log: 1 ms to 8 s, the same as etcd's, so that you can compare them."""


class DurationHistogram:
    """A histogram that counts, for each limit, the durations above it."""

    def __init__(self, name: str, limits_ms: tuple[int, ...] = LIMITS_MS) -> None:
        """Count under `<name>_over_<limit>ms`."""
        self.count = 0
        self.worst_ms = 0.0
        self._name = name
        self._limits_ms = limits_ms
        self._exceeding = [0] * (len(limits_ms) + 1)  # by the number of limits exceeded

    def add(self, length_ms: float) -> None:
        """Count one duration."""
        self.count += 1
        if length_ms <= self._limits_ms[0]:
            return
        self.worst_ms = max(self.worst_ms, length_ms)
        self._exceeding[bisect_left(self._limits_ms, length_ms)] += 1

    def counters(self) -> dict[str, int]:
        """Return how many durations exceeded each limit."""
        return {
            f"{self._name}_over_{limit_ms}ms": sum(self._exceeding[position + 1 :])
            for position, limit_ms in enumerate(self._limits_ms)
        }
