"""Faults of a node's clocks: they run fast or slow, or they jump.

A node has two clocks. The loop's clock drives every timer, lease and the log time. Like the real
one, it never goes back: it ignores jumps backwards, and when a fault ends, it continues from where
it is, at the normal rate. The wall clock returns to the host's time when the last fault ends.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence

from zraft import clock
from zraft.protocol.node import MAX_CLOCK_RATE, FaultRule, FaultSpec

REMEMBERED_CHANGES = 1_000


class SkewedClock:
    """A clock that follows a true one at some rate, plus the jumps so far."""

    def __init__(self, true_ns: Callable[[], int]) -> None:
        self.rate = 1.0
        self._true_ns = true_ns
        self._since_ns = self._shown_ns = true_ns()  # both clocks at the last change
        self._earlier: deque[tuple[int, int, float]] = deque(maxlen=REMEMBERED_CHANGES)

    def now_ns(self) -> int:
        """Return the time that this clock shows."""
        return self._shown_at(self._true_ns())

    def change(self, rate: float, jump_ms: int) -> None:
        """Jump, and continue at this rate."""
        true_ns = self._true_ns()
        self._earlier.append((self._since_ns, self._shown_ns, self.rate))
        self._shown_ns = self._shown_at(true_ns) + jump_ms * 1_000_000
        self._since_ns, self.rate = true_ns, rate

    def true_at(self, shown_ns: int) -> int:
        """Return the true time at which this clock, if it never went back, reached `shown_ns`."""
        periods = [*self._earlier, (self._since_ns, self._shown_ns, self.rate)]
        until_ns = self._true_ns()
        for since_ns, first_ns, rate in reversed(periods):
            if first_ns <= shown_ns:
                return min(until_ns, since_ns + int((shown_ns - first_ns) / rate))
            until_ns = since_ns
        return until_ns - (periods[0][1] - shown_ns)

    def _shown_at(self, true_ns: int) -> int:
        return self._shown_ns + int((true_ns - self._since_ns) * self.rate)


class FaultyClocks:
    """The two clocks of this process. Until the first fault, they are those of the host."""

    def __init__(self) -> None:
        self._loop: SkewedClock | None = None
        self._wall: SkewedClock | None = None
        self._jumped: set[tuple[str, int]] = set()  # a fault returns if a pause outlasts its lease

    @property
    def rate(self) -> float:
        """The rate of the loop's clock."""
        return 1.0 if self._loop is None else self._loop.rate

    def apply(self, faults: Sequence[FaultSpec], new: Sequence[FaultRule]) -> None:
        """Run the clocks at the combined rate of `faults`, and make the jumps of the `new` ones."""
        of_loop = [fault for fault in faults if fault.only != "wall"]
        if of_loop or self._loop is not None:
            self._loop = self._loop or SkewedClock(clock.host_now_ns)
            jumps = {(one.id, one.since_ms): one.jump_ms for one in new if one.only != "wall"}
            jump_ms = sum(max(0, ms) for key, ms in jumps.items() if key not in self._jumped)
            self._jumped.update(jumps)
            self._loop.change(_rate(of_loop), jump_ms)
        if of_wall := [fault for fault in faults if fault.only != "loop"]:
            self._wall = self._wall or SkewedClock(clock.host_wall_time_ns)
            jump_ms = sum(fault.jump_ms for fault in new if fault.only != "loop")
            self._wall.change(_rate(of_wall), jump_ms)
        else:
            self._wall = None
        clock.replace(
            loop_ns=None if self._loop is None else self._loop.now_ns,
            wall_ns=None if self._wall is None else self._wall.now_ns,
        )

    def host_ms(self, loop_ms: int) -> int:
        """Return the host's time at which the loop's clock showed a time that has passed."""
        if self._loop is None:
            return loop_ms
        return self._loop.true_at(loop_ms * 1_000_000) // 1_000_000

    def loop_ms(self, host_ms: int) -> int:
        """Return what the loop's clock will show at a time of the host's, at the current rate."""
        if self._loop is None:
            return host_ms
        return clock.now_ms() + math.ceil((host_ms - clock.host_now_ms()) * self.rate)


def _rate(faults: Sequence[FaultSpec]) -> float:
    rate = math.prod(fault.clock_rate for fault in faults)
    return min(max(rate, 1 / MAX_CLOCK_RATE), MAX_CLOCK_RATE)
