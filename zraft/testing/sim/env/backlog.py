"""A backlog on one direction of a connection, as on a slow TCP link: late, in order, complete."""


class Backlog:
    """Delays all frames by `delay_us`. When that is 0 again, new frames wait for the old ones."""

    __slots__ = ("delay_us", "drains_us")

    def __init__(self) -> None:
        self.delay_us = 0
        self.drains_us = 0  # when the last queued frame arrives

    def holds(self, at_us: int) -> bool:
        """Return whether frames have to queue at this time."""
        return self.delay_us > 0 or at_us < self.drains_us

    def arrival_us(self, usual_us: int) -> int:
        """Return when a frame arrives that would do so at `usual_us` without a backlog."""
        if not self.holds(usual_us):
            return usual_us
        self.drains_us = max(self.drains_us, usual_us + self.delay_us)
        return self.drains_us
