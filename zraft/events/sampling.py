"""Tells when a load has become steady, so that a sample of its routine is enough for the trace.

The *routine* is what every successful request causes: appends, their acknowledgements, and commits.
Votes, refusals and dropped messages are no part of it. A request's own lines are in every sample.
"""

STEADY_NS = 3_000_000_000
"""A load is steady once it has lasted this long, and nothing else has happened meanwhile."""
PAUSE_NS = 200_000_000
"""A load ends with a pause of this length, so the next request is a lone one."""
PERIOD_NS = 2_000_000_000
SAMPLE_NS = 200_000_000
"""The start of each period is traced. By the wall clock, so all nodes keep the same requests."""
OWN_LINES = frozenset({"request.taken", "request.answered"})
"""By these, `zraft trace` finds a request."""
LOAD_EVENTS = frozenset({"request.answered", "entries.appended"})
"""The signs of a load. Messages are none, because heartbeats never pause."""
ROUTINE_FACTS = frozenset({"entries.appended", "commit.advanced"})


def is_in_sample(event: str, wall_ns: int) -> bool:
    """Return whether to trace this event of a steady load."""
    return event in OWN_LINES or wall_ns % PERIOD_NS < SAMPLE_NS


class SteadyLoad:
    """When the present load becomes steady, and when it ends unless it goes on."""

    def __init__(self) -> None:
        self._steady_ns = 0
        self._ends_ns = 0

    def is_steady(self, now_ns: int) -> bool:
        """Return whether the routine is only sampled now."""
        return self._steady_ns <= now_ns < self._ends_ns

    def on_load(self, now_ns: int) -> None:
        """Record a request or an entry."""
        if now_ns >= self._ends_ns:
            self.postpone(now_ns + STEADY_NS)
        self._ends_ns = now_ns + PAUSE_NS

    def postpone(self, until_ns: int) -> None:
        """Let no load count as steady before then."""
        self._steady_ns = max(self._steady_ns, until_ns)
