"""The canon: the one committed log, as far as any node has known it to be committed.

For each index it has the term, a hash over all entries up to it, and the lowest term in which a
node knew it to be committed. All checks compare nodes and clients with it.
"""

from __future__ import annotations

from hashlib import blake2b


class Canon:
    """See the module."""

    def __init__(self) -> None:
        """Begin with the empty log."""
        self.terms: list[int] = []
        self.committed_in: list[int] = []
        self.chains = [b""]

    @property
    def index(self) -> int:
        """The last index that any node has known to be committed."""
        return len(self.terms)

    def add(self, term: int, payload: bytes, *, known_in: int) -> None:
        """Add the next entry, which a node knows to be committed in the term `known_in`."""
        self.terms.append(term)
        self.committed_in.append(known_in)
        self.chains.append(chained(self.chains[-1], term, payload))

    def terms_to(self, index: int) -> list[int]:
        """Return the terms of the entries up to `index`, all of which are known."""
        assert index <= len(self.terms)
        return self.terms[:index]


def chained(before: bytes, term: int, payload: bytes) -> bytes:
    """Return the hash over a log after adding an entry."""
    return blake2b(b"%b%d " % (before, term) + payload, digest_size=8).digest()
