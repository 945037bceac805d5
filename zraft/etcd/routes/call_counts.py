"""Counts calls by method and outcome, and their durations, for /metrics.

Labels come from the table of methods and from the status codes, never from a client.
"""

from bisect import bisect_left
from collections.abc import Iterable

from zraft import clock
from zraft.etcd.methods import Method
from zraft.etcd.rpc.errors import Code

OK, CANCELED = 0, 1
CODE_NAMES = {OK: "OK", CANCELED: "Canceled"} | {
    code.value: code.name.title().replace("_", "") for code in Code
}
"""As Go spells them, because alerts select by these names."""

LIMITS_MS = (5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000)  # etcd's buckets
_LIMITS_NS = [limit_ms * 1_000_000 for limit_ms in LIMITS_MS]


class CallCounts:
    """The calls of one method, in gRPC and JSON together."""

    __slots__ = ("by_code", "by_duration", "method", "started", "total_ns")

    def __init__(self, method: Method) -> None:
        self.method = method
        self.started = 0
        self.by_code = dict.fromkeys(CODE_NAMES, 0)  # from 0, or a rate would miss the first error
        self.by_duration = [0] * (len(LIMITS_MS) + 1)
        """For each limit, the calls that fit no lower one; last, those that fit none."""
        self.total_ns = 0

    def begin(self) -> int:
        """Count a call; return the time to pass to `end`."""
        self.started += 1
        return clock.monotonic_ns()

    def end(self, began_ns: int, code: int) -> None:
        """Count how a call has ended."""
        elapsed_ns = clock.monotonic_ns() - began_ns
        self.by_code[code] += 1
        self.by_duration[bisect_left(_LIMITS_NS, elapsed_ns)] += 1
        self.total_ns += elapsed_ns


def make_counts(methods: Iterable[Method]) -> dict[str, CallCounts]:
    """Return the counters of each method, by its name."""
    return {method.name: CallCounts(method) for method in methods}
