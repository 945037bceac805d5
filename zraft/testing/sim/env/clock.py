"""A node's monotonic clock, with an arbitrary offset, drift and forward jumps.

CLOCK_BOOTTIME, which production reads, behaves the same way: after sleep, it has jumped ahead.
"""

MILLION = 1_000_000


class NodeClock:
    """Local time as a function of true time: `offset + true × rate`."""

    __slots__ = ("_offset_us", "_rate")

    def __init__(self, offset_us: int, drift_ppm: int) -> None:
        """Start at `offset_us`; gain `drift_ppm` microseconds per second."""
        self._offset_us = offset_us
        self._rate = MILLION + drift_ppm

    def local_ms(self, true_us: int) -> int:
        """Return what `clock.now_ms` reads at a true time."""
        return (self._offset_us + true_us * self._rate // MILLION) // 1000

    def true_us(self, local_ms: int) -> int:
        """Return the first true time at which the clock shows `local_ms`; may be below 0."""
        return -((self._offset_us - local_ms * 1000) * MILLION // self._rate)

    def jump(self, ahead_us: int) -> None:
        """Jump ahead."""
        assert ahead_us >= 0
        self._offset_us += ahead_us
