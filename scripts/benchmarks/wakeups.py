"""How late an idle loop wakes up during a measurement: the disturbance by the machine's other load.

Run as a program, this module is that loop.
"""

import os
import select
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

from scripts.benchmarks.helper import Helper, say, say_ready
from zraft import clock

SLEEP_MS = 5
STDIN = 0


class Wakeups:
    """The largest delay in each timed section, by the section's title."""

    def __init__(self, loop: Helper) -> None:
        self._loop = loop
        self.delays_ms: dict[str, list[float]] = defaultdict(list)

    @contextmanager
    def timed(self, title: str) -> Iterator[None]:
        """Watch one section; see `Plan.timed`."""
        self._loop.ask("forget")
        yield
        self.delays_ms[title].append(float(self._loop.ask("tell")))

    def largest_ms(self) -> float:
        """Return the largest delay of all sections."""
        return max(map(max, self.delays_ms.values()), default=0.0)


@contextmanager
def watch_wakeups() -> Iterator[Wakeups]:
    """Run the idle loop."""
    with Helper(__name__) as loop:
        loop.wait_ready()
        yield Wakeups(loop)


def _idle() -> None:
    """Sleep in a loop; answer each line with the largest delay since the line before."""
    largest_ms = 0.0
    say_ready()
    while True:
        began_ns = clock.monotonic_ns()
        is_asked = select.select([STDIN], [], [], SLEEP_MS / 1000)[0]
        largest_ms = max(largest_ms, (clock.monotonic_ns() - began_ns) / 1e6 - SLEEP_MS)
        if is_asked:
            if not os.read(STDIN, 4096):
                return
            say(f"{largest_ms:.3f}")
            largest_ms = 0.0


if __name__ == "__main__":
    _idle()
