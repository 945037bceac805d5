"""Tells votes from pre-votes, by what the requests that have won elections have in common."""

from typing import NamedTuple


class _Aspects(NamedTuple):
    """Descriptions of a field's value, from the most exact one to the loosest."""

    text: str
    above_sender: int | None
    above_term: int | None
    is_set: bool


class Shape(NamedTuple):
    """All in a RequestVote that the paper does not name. Any of it may mark a pre-vote."""

    name: str
    fields: dict[str, object]
    term: int
    sender: str

    @property
    def kind(self) -> set[str]:
        """Its type, and the flags that are set."""
        return {self.name, *(key for key, value in self.fields.items() if value is True)}

    def aspects(self, key: str) -> _Aspects:
        """Describe a field. One that is missing may be a zero, as with Go's `omitempty`."""
        value = self.fields.get(key) or 0
        if not isinstance(value, int):
            return _Aspects(str(value), None, None, is_set=True)
        number = int(self.sender.removeprefix("n"))
        return _Aspects(str(value), value - number, value - self.term, bool(value))


class Winners:
    """What the winners' requests share. A sender's name or a time differs, and so drops out."""

    def __init__(self, first: Shape) -> None:
        self._first = first
        self._differing: set[tuple[str, int]] = set()  # a key, and the number of an aspect

    def add(self, shape: Shape) -> None:
        """Learn from a further request that has won."""
        if shape.kind == self._first.kind:
            for key in {*shape.fields, *self._first.fields}:
                pairs = enumerate(zip(shape.aspects(key), self._first.aspects(key), strict=True))
                self._differing |= {(key, number) for number, (a, b) in pairs if a != b}

    def resemble(self, shape: Shape) -> bool:
        """Return whether each field of a request has the most exact aspect that they share."""
        keys = {*shape.fields, *self._first.fields}
        return shape.kind == self._first.kind and all(self._fits(shape, key) for key in keys)

    def _fits(self, shape: Shape, key: str) -> bool:
        for number, aspect in enumerate(self._first.aspects(key)):
            if aspect is not None and (key, number) not in self._differing:
                return shape.aspects(key)[number] == aspect
        return True
