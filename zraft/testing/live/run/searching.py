"""The runs of `zraft run --exhaustive`: one for each place, and those that check a failure."""

import os
import shutil
import signal
import tempfile
from collections import Counter
from collections.abc import Callable

from msgspec.structs import replace

from zraft import clock
from zraft.errors import ZraftError
from zraft.faults.calls.injections import Injection
from zraft.system.child import ExitStatus
from zraft.system.interrupts import exit_on_signals, interrupt_later
from zraft.testing.live.run.places import firsts_first, is_under
from zraft.testing.live.run.replay import Replay
from zraft.testing.live.run.results import Failure, Progress, Result, Search, Trial
from zraft.testing.live.run.waiting import Unattended
from zraft.text import plural, printable

ATTEMPTS = 2  # to reach a place again
FAILURES_PER_CHECK = 5  # in a row, before the command has to pass without faults again
RECOVERY_MS = 90_000  # a lost unlock costs a lease, which lasts 60 s in etcd's clients
SLOWDOWN = 5  # of a run under a fault, beyond which it counts as hung
OUTPUT_BYTES = 2_000  # of the end of a failed run's output


class _Stop(Exception):
    """The search cannot go on. `Search.ended` says why."""


class Searching:
    """Runs a command without faults, and then once for each place that it has passed."""

    _search: Search  # these two follow from the first run
    _limit_ms: int

    def __init__(
        self,
        plan: Replay,
        budget: int,
        run_once: Callable[[Replay, Unattended | None], Result],
        tell: Callable[[str], None],
        warn: Callable[[str], None],
        show_progress: Callable[[str], None],
    ) -> None:
        self._plan = plan
        self._budget = budget
        self._run_once = run_once
        self._warn = warn
        self._show = show_progress
        self._tell = tell
        self._progress = Progress()
        self._unchecked: list[Trial] = []  # the failures since the last run that passed

    def run(self, prefix: bytes) -> Search:
        """Search until all places are tried, the budget is spent, or a signal comes."""
        self._tell("first a run without faults, to list the places where one could strike")
        began_ms = clock.now_ms()
        first = self._run_once(replace(self._plan, only=[]), None)
        self._limit_ms = RECOVERY_MS + SLOWDOWN * (clock.now_ms() - began_ms)
        self._search = search = Search(first)
        if first.is_interrupted:
            search.interrupt(first.ended)
        elif first.ended.code:
            search.fail_without_faults(Failure.of(first, b""))
        else:
            places = firsts_first(place for place in first.places if is_under(place, prefix))
            search.trials = [*map(Trial, places)]
        try:
            with exit_on_signals():
                self._try_all()
        except _Stop:
            pass
        except KeyboardInterrupt:
            search.interrupt(ExitStatus(128 + signal.SIGINT, by_ctrl_c=True))
        except SystemExit as signalled:
            search.interrupt(ExitStatus(int(signalled.code or 0)))
        except ZraftError as error:  # the results so far have cost many runs
            self._warn(f"the search cannot go on: {printable(error.what)}")
            search.interrupt(ExitStatus(error.exit_code))
        # No run has passed since these failures, so state from an earlier run may explain them.
        for trial in self._unchecked:
            trial.verdict = "unconfirmed"
        return search

    def _try_all(self) -> None:
        trials = self._search.trials
        if kinds := Counter(trial.place.strike.kind for trial in trials):
            counts = ", ".join(f"{count} {kind}" for kind, count in kinds.items())
            self._tell(f"{plural(len(trials), 'place')}: {counts}")
        for done, trial in enumerate(trials):
            self._show_progress(done)
            self._try(trial)
            if len(self._unchecked) == FAILURES_PER_CHECK:
                self._run_with([])
        # If a run has left broken state behind, all later ones have failed, whatever their faults.
        if self._unchecked:
            self._run_with([])

    def _try(self, trial: Trial) -> None:
        faults = [trial.place.strike]
        for _ in range(ATTEMPTS):
            result, failure = self._run_with(faults)
            if result.struck:
                break
        if failure is None:
            trial.verdict = "survived" if result.struck else "unreached"
            return
        trial.verdict = "unconfirmed"
        trial.failure = failure
        self._unchecked.append(trial)
        if again := self._run_with(faults)[1]:
            trial.verdict = "failed"
            shutil.rmtree(again.directory)

    def _run_with(self, faults: list[Injection]) -> tuple[Result, Failure | None]:
        """Run the command under these faults. Only the recording of a failure is kept."""
        search = self._search
        if search.runs == self._budget:
            search.ended = "budget"
            raise _Stop
        with tempfile.TemporaryFile() as output:
            unattended = Unattended(output, self._limit_ms)
            result = self._run_once(replace(self._plan, only=faults), unattended)
            output.seek(max(0, output.seek(0, os.SEEK_END) - OUTPUT_BYTES))
            last_output = output.read()
        search.runs += 1
        if result.is_interrupted or not result.ended.code:
            with interrupt_later():
                shutil.rmtree(result.directory)
        if result.is_interrupted:
            search.interrupt(result.ended)
            raise _Stop
        if not result.ended.code:
            self._unchecked.clear()
            return result, None
        failure = Failure.of(result, last_output)
        if not result.struck:
            search.fail_without_faults(failure)
            raise _Stop
        return result, failure

    def _show_progress(self, done: int) -> None:
        search = self._search
        places = len(search.trials)
        runs_per_place = search.runs / (done + 1)
        left = min(round((places - done) * runs_per_place), self._budget - search.runs)
        text = f"{done} of {places} places, {len(search.failed())} failed"
        self._show(f"{text} {self._progress.bar(search.runs, left)}")
