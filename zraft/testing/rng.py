"""Seeded random streams: one independent stream per purpose.

With separate streams, an extra draw in one component does not affect the others. Only `random()`
and `getrandbits()` are used, because Python promises to keep them the same across versions.
"""

import math
from collections.abc import Sequence
from random import Random


class RandomStream:
    """One named random stream; satisfies every `Random` protocol of the production code."""

    __slots__ = ("getrandbits", "random")

    def __init__(self, seed: int, stream: str) -> None:
        """Start the stream `stream` of a seed."""
        generator = Random(f"zraft {seed} {stream}")
        self.random = generator.random
        self.getrandbits = generator.getrandbits

    def chance(self, probability: float) -> bool:
        """Return True with this probability."""
        return self.random() < probability

    def below(self, limit: int) -> int:
        """Return a whole number in [0, limit)."""
        return int(self.random() * limit)

    def between(self, low: int, high: int) -> int:
        """Return a whole number in [low, high]."""
        return low + int(self.random() * (high - low + 1))

    def exponential(self, mean: float) -> int:
        """Return an exponentially distributed whole number with this mean."""
        return int(-math.log(1.0 - self.random()) * mean)

    def pick[T](self, choices: Sequence[T]) -> T:
        """Return a uniformly chosen element."""
        return choices[int(self.random() * len(choices))]

    def weighted[T](self, choices: Sequence[tuple[T, float]]) -> T:
        """Return an element, chosen by weight."""
        left = self.random() * sum(weight for _, weight in choices)
        for choice, weight in choices:
            left -= weight
            if left < 0:
                return choice
        return choices[-1][0]

    def shuffled[T](self, values: Sequence[T]) -> list[T]:
        """Return the values in a random order."""
        result = list(values)
        for last in range(len(result) - 1, 0, -1):
            other = self.below(last + 1)
            result[last], result[other] = result[other], result[last]
        return result
