"""Finds the fewest faults under which a command still fails.

This is probabilistic delta debugging. Each fault has a probability that the failure needs it, and
each run leaves out the least likely ones. If the command still fails, they are gone. If it passes,
Bayes' rule makes them more likely, but not certain: a failure need not come every time.
"""

import copy
import math
import random
from collections import Counter
from collections.abc import Collection, Sequence

from zraft.faults.calls.injections import Injection

RECURS = 0.7  # how often a failure is assumed to come, if all that it needs is there
CERTAIN = 0.95
SUSPECT = 10  # how much more likely a suspected kind is than another
LEFT_OUT = 0.6  # how many needed faults a run is expected to leave out
GUESSES = 5  # at the cause, for an estimate of the runs that are left


class Shrinker:
    """Proposes sets of faults, and learns from their runs. `best` is the smallest that failed."""

    def __init__(self, struck: Sequence[Injection], suspected: Collection[str] = ()) -> None:
        """The command has failed under these faults, and passed without any."""
        # Faults of one kind on one subject share their probability: a rare one is not drowned out.
        counts = Counter((one.kind, one.subject) for one in struck)
        weights = {
            one: (SUSPECT if one.kind in suspected else 1) / counts[one.kind, one.subject]
            for one in struck
        }
        total = sum(weights.values())
        self._needed = {strike: weight / total for strike, weight in weights.items()}

    @property
    def best(self) -> list[Injection]:
        """The fewest faults under which the command has failed."""
        return [*self._needed]

    def propose(self) -> list[Injection] | None:
        """Return the faults of the next run; None if each of `best` seems needed."""
        left_out, expected = set[Injection](), 0.0
        latest_first = self.best[::-1]  # an early fault is the easiest to repeat
        for strike in sorted(latest_first, key=self._needed.__getitem__)[:-1]:
            expected += self._needed[strike]
            if expected > (LEFT_OUT if left_out else CERTAIN):
                break
            left_out.add(strike)
        return [strike for strike in self._needed if strike not in left_out] if left_out else None

    def runs_left(self) -> int:
        """Estimate the proposals that are left, by playing them for a few likely causes."""
        chance = random.Random(0)
        causes = chance.choices(self.best, [*self._needed.values()], k=GUESSES) if self.best else []
        runs = 0
        for cause in causes:
            trial = copy.copy(self)
            trial._needed = dict(self._needed)
            while faults := trial.propose():
                (trial.on_failed if cause in faults else trial.on_passed)(faults)
                runs += 1
        return round(runs / GUESSES)

    def on_failed(self, struck: Sequence[Injection]) -> None:
        """Learn that these faults were enough."""
        total = min(1.0, sum(self._needed[strike] for strike in struck))  # at least one is needed
        self._needed = {strike: self._needed[strike] / total for strike in struck}

    def on_passed(self, tried: Sequence[Injection]) -> None:
        """Learn that these faults were not enough, this time."""
        left_out = self._needed.keys() - tried
        fails = RECURS * math.prod(sorted(1 - self._needed[strike] for strike in left_out))
        for strike in left_out:
            self._needed[strike] /= 1 - fails
