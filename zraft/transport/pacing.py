"""Sizes and times that suit a slow link.

A file is sent in pieces, each of which has to arrive within a fixed time. So the pieces start
small, and grow only while they cause little delay. This needs nothing from the kernel or from the
other side.
"""

SLOWEST_BYTES_PER_MS = 16  # 128 kbit/s: a message may cross several links of a few times that
LARGE_BYTES = 1000 * SLOWEST_BYTES_PER_MS  # less takes under a second even then
FIRST_PIECE_BYTES = 16 << 10
MIN_PIECE_BYTES = 4 << 10


def transfer_ms(size_bytes: int) -> int:
    """Return the longest that a timeout waits for so many bytes to travel."""
    return size_bytes // SLOWEST_BYTES_PER_MS


class PieceSize:
    """The size of the next piece. A delay is what a round trip takes beyond the shortest one."""

    def __init__(self, most_bytes: int, most_delay_ms: int) -> None:
        self.bytes = min(most_bytes, FIRST_PIECE_BYTES)
        self._most_bytes = most_bytes
        self._most_delay_ms = most_delay_ms
        self._shortest_ms: int | None = None

    def on_round_trip(self, elapsed_ms: int) -> None:
        """Adapt to how long a piece of the current size took to be answered."""
        if self._shortest_ms is None or elapsed_ms < self._shortest_ms:
            self._shortest_ms = elapsed_ms
        delay_ms = elapsed_ms - self._shortest_ms
        if delay_ms > self._most_delay_ms:
            self.bytes = min(self.bytes, max(MIN_PIECE_BYTES, self.bytes // 2))
        elif 3 * delay_ms <= self._most_delay_ms:
            self.bytes = min(self._most_bytes, 2 * self.bytes)

    def on_timeout(self) -> None:
        """Start small again."""
        self.bytes = min(self.bytes, FIRST_PIECE_BYTES)
