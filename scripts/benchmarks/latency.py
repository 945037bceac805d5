"""Latency percentiles and operation rates."""

import statistics
from collections.abc import Sequence

import msgspec

from zraft import clock


def percentiles(values: Sequence[float]) -> tuple[float, float]:
    """Return the 50th and the 99th percentile; zeros if there are no values."""
    if len(values) < 2:  # too few for `quantiles`
        return sum(values), sum(values)
    cuts = statistics.quantiles(values, n=100, method="inclusive")
    return cuts[49], cuts[98]


class Rates(msgspec.Struct, frozen=True, kw_only=True):
    """One load: writes per second, and latencies in ms."""

    writes_per_s: float
    p50_ms: float
    p99_ms: float
    max_ms: float


class Latencies:
    """Collects latencies while a load runs. The clock starts when you create it."""

    def __init__(self) -> None:
        self._start_ns = clock.monotonic_ns()
        self._elapsed_ns = 0
        self._took_ns: list[int] = []
        self.add = self._took_ns.append
        """Record one operation, with its duration in ns."""

    def finish(self) -> Latencies:
        """Stop the clock."""
        self._elapsed_ns = clock.monotonic_ns() - self._start_ns
        return self

    def rates(self) -> Rates:
        """Return the result. Call `finish` first."""
        p50_ns, p99_ns = percentiles(self._took_ns)
        return Rates(
            writes_per_s=len(self._took_ns) / (self._elapsed_ns / 1e9),
            p50_ms=p50_ns / 1e6,
            p99_ms=p99_ns / 1e6,
            max_ms=max(self._took_ns, default=0) / 1e6,
        )
