"""A watch begins when it is made, and not with its loop."""

from collections.abc import Iterator
from itertools import chain, islice


def started[Item](items: Iterator[Item]) -> Iterator[Item]:
    """Fetch the first item now, and return a generator of all."""
    return (item for item in chain([*islice(items, 1)], items))
