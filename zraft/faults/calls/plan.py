"""Which calls a seed chooses: a pure function of the seed, the fault and the number of the call.

Each fault counts only the calls that it can strike, in one or two *series*. So a program's reads,
renewals and failed attempts, whose number depends on timing, do not move a fault to another write.

The first strikes come early, so that a short or slow program meets them, but after the first two
writes, with which a test usually prepares its keys. Then the gaps grow, so that a fast program
still makes progress. Faults that cost time come later than those that cost none.
"""

import math
import random
from bisect import bisect_right
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from zraft.protocol.node import FaultKind

Series = Literal["calls", "writes", "leases", "holders", "events"]
"""`writes` are those of keys without a lease; `leases` are all other writes."""

GROWTH = 1.15  # from one gap to the next
MAX_GROWTH = 30


class Spacing(NamedTuple):
    """The bounds of the number of the first strike, and of the first gap."""

    first: tuple[int, int]
    gap: tuple[int, int]


SPACINGS: Final[dict[tuple[FaultKind, Series], Spacing]] = {
    ("lose-reply", "writes"): Spacing((3, 6), (3, 9)),
    ("lose-reply", "leases"): Spacing((10, 30), (10, 30)),
    ("lose-request", "writes"): Spacing((5, 14), (8, 20)),
    ("lose-request", "leases"): Spacing((15, 45), (20, 60)),
    ("late-reply", "writes"): Spacing((8, 24), (15, 45)),
    ("late-reply", "leases"): Spacing((20, 60), (30, 90)),
    ("expire", "holders"): Spacing((2, 3), (2, 5)),
    ("expire", "writes"): Spacing((2, 5), (3, 7)),
    ("compact-watch", "events"): Spacing((2, 5), (5, 12)),
    ("cut-watch", "events"): Spacing((4, 10), (6, 14)),
    ("outage", "calls"): Spacing((40, 400), (2_000, 4_000)),
}
OUTAGE_ALONE = Spacing((3, 12), (50, 200))
"""For a plan in which an outage takes no time from other faults."""


class Injections:
    """The numbers at which a fault strikes in one series."""

    def __init__(self, seed: str, spacing: Spacing) -> None:
        self._random = random.Random(seed)
        self._gap = spacing.gap
        self._growth = 1.0
        self._numbers = [self._random.randint(*spacing.first)]

    def any_between(self, after: int, through: int) -> bool:
        """Return whether one of them is above `after`, and at most `through`."""
        numbers = self._numbers
        while numbers[-1] <= through:
            numbers.append(numbers[-1] + round(self._random.randint(*self._gap) * self._growth))
            self._growth = min(self._growth * GROWTH, MAX_GROWTH)
        return bisect_right(numbers, after) < bisect_right(numbers, through)


@lru_cache(maxsize=64)
def strikes(seed: int, kind: FaultKind, series: Series, *, is_alone: bool = False) -> Injections:
    """Return the strikes of a seeded fault. `is_alone`: its plan has no other kind."""
    spacing = OUTAGE_ALONE if kind == "outage" and is_alone else SPACINGS[kind, series]
    return Injections(f"{seed}:{kind}:{series}", spacing)


def draw_ms(seed: int, number: int, least_ms: int, most_ms: int) -> int:
    """Return the duration of the strike at a number. Each order of magnitude is equally likely."""
    exponent = random.Random(f"{seed}:{number}").random()
    return round(least_ms * math.pow(most_ms / least_ms, exponent))
