"""A program's election timeout. It may be 100 ms or 5 s, so every wait scales with it."""

from collections import deque
from statistics import median_high

SHORTEST_MS = 100
PATIENCE_TIMEOUTS = 15
LEAST_PATIENCE_MS = 10_000
ANSWER_TIMEOUTS = 5
LEAST_ANSWER_MS = 2_000
FIRST_PATIENCE_MS = 20_000  # before the program has shown a timeout


class Pace:
    """The timeouts that a program has shown, in all its runs so far."""

    def __init__(self) -> None:
        self.silences_ms: deque[int] = deque(maxlen=21)
        """From a follower's last append to its candidacy."""
        self.starts_ms: deque[int] = deque(maxlen=21)
        """From a cluster's start to its first leader. Alone it is too short for a node that stands
        at once; the silences alone are too short for one that heartbeats do not calm."""

    @property
    def timeout_ms(self) -> int:
        """A typical election timeout."""
        typical = [median_high(one) for one in (self.silences_ms, self.starts_ms) if one]
        return max(SHORTEST_MS, *typical, 0)

    @property
    def answer_ms(self) -> int:
        """How long the leader of a calm cluster may take for a request."""
        return max(LEAST_ANSWER_MS, ANSWER_TIMEOUTS * self.timeout_ms)

    @property
    def patience_ms(self) -> int:
        """How long an election may take, with split votes and on a busy machine."""
        least_ms = LEAST_PATIENCE_MS if self.silences_ms else FIRST_PATIENCE_MS
        return max(least_ms, PATIENCE_TIMEOUTS * self.timeout_ms)
