"""The simulator's event queue and clock.

Time is the world's true time in whole microseconds. It jumps from one event to the next.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any


class Scheduler:
    """A heap of callbacks, ordered by time and then by insertion.

    The callbacks themselves increment `events`, so idle wake-ups are not counted.
    """

    __slots__ = ("_heap", "_planned", "events", "now_us")

    def __init__(self) -> None:
        """Start at time 0 with an empty queue."""
        self.now_us = 0
        self.events = 0
        self._heap: list[tuple[int, int, Callable[..., object], tuple[Any, ...]]] = []
        self._planned = 0

    def at[*Arguments](
        self, when_us: int, handler: Callable[[*Arguments], object], *args: *Arguments
    ) -> None:
        """Call `handler(*args)` at `when_us`, or next if that time has passed."""
        self._planned += 1
        when_us = when_us if when_us > self.now_us else self.now_us  # faster than max()
        heappush(self._heap, (when_us, self._planned, handler, args))

    def after[*Arguments](
        self, delay_us: int, handler: Callable[[*Arguments], object], *args: *Arguments
    ) -> None:
        """Call `handler(*args)` in `delay_us`."""
        self.at(self.now_us + delay_us, handler, *args)

    def run_until(self, end_us: int) -> None:
        """Run everything up to `end_us`, which is the time afterwards, or later.

        A handler may call `run_next` itself, and so pass that time.
        """
        heap = self._heap
        while heap and heap[0][0] <= end_us:
            self.now_us, _, handler, args = heappop(heap)
            handler(*args)
        self.now_us = max(self.now_us, end_us)

    def run_next(self) -> None:
        """Run the next callback. There must be one."""
        self.now_us, _, handler, args = heappop(self._heap)
        handler(*args)
