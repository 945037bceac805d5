"""The running digest after each of the last few thousand entries, to find where states diverge.

This is a growing array of unsigned 64-bit numbers that is cut in half now and then. For each entry,
the node only appends one number, which takes less than a tenth of a microsecond.
"""

from array import array

KEPT = 4096
"""How many of the newest digests are kept at least; `trim` leaves at most twice as many."""


class DigestHistory:
    """Digests after the entries from `first_index` on, without gaps."""

    __slots__ = ("append", "first_index", "values")

    def __init__(self) -> None:
        self.first_index = 1
        self.values = array("Q")
        self.append = self.values.append
        """Add the digest after the next entry."""

    @property
    def last_index(self) -> int:
        """The last entry whose digest is kept, or `first_index - 1` if there is none."""
        return self.first_index + len(self.values) - 1

    def at(self, index: int) -> int | None:
        """Return the digest after an entry, or None if it is not kept."""
        position = index - self.first_index
        return self.values[position] if 0 <= position < len(self.values) else None

    def page(self, last_index: int) -> tuple[int, list[int]]:
        """Return the digests up to `last_index`, at most `KEPT`, and the index of the first one."""
        first = max(self.first_index, last_index - KEPT + 1)
        offset = self.first_index
        return first, self.values[first - offset : last_index - offset + 1].tolist()

    def trim(self) -> None:
        """Drop the oldest digests once there are twice as many as needed."""
        if len(self.values) >= 2 * KEPT:
            self.first_index += len(self.values) - KEPT
            del self.values[:-KEPT]

    def restart(self, first_index: int) -> None:
        """Drop all digests, because a snapshot before `first_index` replaced the state."""
        self.first_index = first_index
        del self.values[:]
