"""A dict that grows in small steps.

A full dict moves all its keys in one step into one that is twice as large. With 1,400,000 keys that
takes 85 ms, enough for a leader to miss a heartbeat. This table spreads the keys over `PARTS` dicts
by their hash, so that each move is small: 0.3 ms with 1,400,000 keys. Otherwise it behaves like a
dict.
"""

PARTS = 251  # a prime: a dict selects slots by the low bits, so they must not select the dict too


class Table[V]:
    """A mapping of bytes to anything. It has no order, so you cannot iterate over it."""

    __slots__ = ("parts",)

    def __init__(self) -> None:
        self.parts: list[dict[bytes, V]] = [{} for _ in range(PARTS)]

    def part(self, key: bytes) -> dict[bytes, V]:
        """Return the dict that holds a key or would hold it, in case you need it more than once."""
        return self.parts[hash(key) % PARTS]

    def pieces(self) -> list[dict[bytes, V]]:
        """Return all dicts, so that you can free them one by one after the table is gone."""
        return [*self.parts]

    def get(self, key: bytes) -> V | None:
        """Return the value of a key, or None if it does not exist."""
        return self.parts[hash(key) % PARTS].get(key)

    def __getitem__(self, key: bytes) -> V:
        return self.parts[hash(key) % PARTS][key]

    def __setitem__(self, key: bytes, value: V) -> None:
        self.parts[hash(key) % PARTS][key] = value

    def __delitem__(self, key: bytes) -> None:
        del self.parts[hash(key) % PARTS][key]

    def __contains__(self, key: bytes) -> bool:
        return key in self.parts[hash(key) % PARTS]

    def __len__(self) -> int:
        return sum(map(len, self.parts))
