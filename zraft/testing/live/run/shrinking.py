"""`zraft run --shrink`: finds the fewest faults under which a command still fails."""

import copy
import math
import random
import shutil
from collections import Counter
from collections.abc import Callable, Collection, Sequence

from msgspec.structs import replace

from zraft.errors import ZraftError
from zraft.faults.calls.injections import Injection
from zraft.system.interrupts import exit_on_signals, interrupt_later
from zraft.testing.live.run.findings import Narrator, Weight
from zraft.testing.live.run.replay import Replay
from zraft.testing.live.run.results import Progress, Result, Shrunk
from zraft.text import plural, printable

WITHOUT_FAULTS = 2  # runs at the start
REPLAYS = 2  # of the result, to see how often it fails
RECURS = 0.7  # how often a failure is assumed to come, if all that it needs is there
CERTAIN = 0.95
SUSPECT = 10  # how much more likely a suspected kind is than another
LEFT_OUT = 0.6  # how many needed faults a run is expected to leave out
GUESSES = 5  # at the cause, for an estimate of the runs that are left


class Shrinker:
    """Proposes sets of faults, and learns from their runs. `best` is the smallest that failed.

    This is probabilistic delta debugging. Each fault has a probability that the failure needs it,
    and each run leaves out the least likely ones. If the command still fails, they are gone. If it
    passes, Bayes' rule makes them more likely, but not certain: a failure need not come every time.
    """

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


class _OutOfRuns(Exception):
    """The budget is spent."""


class Shrinking:
    """Repeats a run that has failed. `best` is the failed run with the fewest faults so far."""

    def __init__(
        self,
        plan: Replay,
        failed: Result,
        budget: int,
        run_once: Callable[[Replay], Result],
        tell: Callable[[str], None],
    ) -> None:
        self.best = self._first = failed
        self._plan = plan
        self._budget = budget
        self._run_once = run_once
        self._tell = tell
        self._progress = Progress()
        self._shrunk = Shrunk(before=len(failed.struck), first_directory=str(failed.directory))

    def run(self) -> Shrunk:
        """Shrink until that is done, the budget is spent, or a signal comes."""
        try:
            with exit_on_signals():
                self._search()
        except _OutOfRuns:
            self._shrunk.ended = "budget"
        except KeyboardInterrupt, SystemExit:
            self._shrunk.ended = "interrupted"
        except ZraftError as error:  # the result so far has cost many runs
            self._tell(f"shrinking cannot go on: {printable(error.what)}")
            self._shrunk.ended = "interrupted"
        self._shrunk.after = len(self.best.struck)
        return self._shrunk

    def _search(self) -> None:
        if not self.best.struck:
            return
        self._tell(f"first {WITHOUT_FAULTS} runs without faults, in case it fails by itself")
        found = Narrator(self.best.calls).findings()
        suspected = {one.kind for one in found if one.weight is Weight.HAZARD}
        shrinker = Shrinker(self.best.struck, suspected)
        for left in reversed(range(WITHOUT_FAULTS)):
            if self._fails([], left + shrinker.runs_left() + 1 + REPLAYS):
                return
        while faults := shrinker.propose():
            if self._fails(faults, max(0, shrinker.runs_left() - 1) + 1 + REPLAYS):
                shrinker.on_failed(self.best.struck)
            else:
                shrinker.on_passed(faults)
        # If a run has left broken state behind, all later ones have failed, whatever their faults.
        if self.best is not self._first and self.best.struck:
            self._tell("checking the result: it should pass without faults, and fail with these")
            self._fails([], REPLAYS)
        for left in reversed(range(min(REPLAYS, self._budget - self._shrunk.runs))):
            if self.best.struck:
                self._shrunk.replays_failed += self._fails([*self.best.struck], left)
                self._shrunk.replays += 1

    def _fails(self, faults: list[Injection], runs_left: int) -> bool:
        """Run the command under these faults. Another exit code is another failure.

        `runs_left` is how many runs are expected after this one.
        """
        if self._shrunk.runs == self._budget:
            raise _OutOfRuns
        result = self._run_once(replace(self._plan, only=faults))
        code = result.ended.code
        fails = code == self._first.ended.code and not result.is_interrupted
        with interrupt_later():
            self._shrunk.runs += 1
            dropped = result
            if fails:
                replace(self._plan, only=[*result.struck]).save(result.directory)
                self.best, dropped = result, self.best
            if dropped is not self._first:
                shutil.rmtree(dropped.directory)
        if result.is_interrupted:
            raise KeyboardInterrupt
        verdict = "fails" if fails else f"exits {code} instead" if code else "passes"
        self._tell(
            f"shrinking, run {self._shrunk.runs} of at most {self._budget}: it {verdict} with "
            f"{plural(len(result.struck), 'fault')}; the fewest that fail: {len(self.best.struck)}"
        )
        if runs_left := min(runs_left, self._budget - self._shrunk.runs):
            self._tell(self._progress.bar(self._shrunk.runs, runs_left))
        return fails
