"""The reference copy of the committed log, which the checks compare nodes and clients with.

It extends to the highest commit index that any node has reached.
"""

from hashlib import blake2b


class CommittedLog:
    """For each committed index: the entry's term, the term of its commit, and a prefix hash."""

    def __init__(self) -> None:
        """Start with an empty log."""
        self.terms: list[int] = []
        self.committed_in: list[int] = []
        self.chains = [b""]

    @property
    def index(self) -> int:
        """The highest commit index that any node has reached."""
        return len(self.terms)

    def add(self, term: int, payload: bytes, *, known_in: int) -> None:
        """Append the next entry, which a node first marked as committed in the term `known_in`."""
        self.terms.append(term)
        self.committed_in.append(known_in)
        self.chains.append(chained(self.chains[-1], term, payload))

    def terms_to(self, index: int) -> list[int]:
        """Return the terms of the entries up to `index`, which must be committed."""
        assert index <= len(self.terms)
        return self.terms[:index]


def chained(before: bytes, term: int, payload: bytes) -> bytes:
    """Return the hash over a log after adding an entry."""
    return blake2b(b"%b%d " % (before, term) + payload, digest_size=8).digest()
