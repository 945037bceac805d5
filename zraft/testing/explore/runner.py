"""Runs the searches of several profiles under limits of time and memory, and gives the verdict.

Narrow levels are searched first, in all profiles, so that a shallow bug is found within seconds.
Wide ones are searched one profile after another, so that only one of them is in memory. After a
finding, the other profiles go on only as far as they could find a shorter one.
"""

import gc
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from zraft import clock
from zraft.testing.explore.counterexample import Counterexample, counterexample
from zraft.testing.explore.profiles import Profile
from zraft.testing.explore.search import Search
from zraft.testing.rafttest.playing import require_asserts
from zraft.testing.rafttest.watchdog import watchdog

NARROW = 1000  # worlds
LOOK_EVERY_MS = 200  # at the limits, and to report progress


class Verdict(StrEnum):
    """The result of a search."""

    CLEAN = "no_violation"
    VIOLATION = "violation"
    UNDECIDED = "undecided"


class Limits(NamedTuple):
    """When a search gives up; None is no limit. Memory is that of the whole process."""

    time_ms: int | None = None
    memory_bytes: int | None = None


@dataclass(slots=True)
class Progress:
    """How far the search of a profile has got."""

    profile: Profile
    depth: int = 0  # all runs with up to so many moves were checked
    states: int = 0
    share: float = 0.0  # of the runs with one more move

    @property
    def is_complete(self) -> bool:
        """Whether all runs within the profile's bounds were checked."""
        return self.depth == self.profile.moves


@dataclass(slots=True)
class Report:
    """The result of all searches. With a `limit`, a counterexample may not be the shortest."""

    progress: list[Progress]
    elapsed_ms: int = 0
    found: tuple[Profile, Counterexample] | None = None
    limit: str | None = None  # "time", "memory" or "interrupt"

    @property
    def states(self) -> int:
        """How many states had all their moves checked."""
        return sum(one.states for one in self.progress)

    @property
    def verdict(self) -> Verdict:
        """Clean only if every search is complete."""
        if self.found is not None:
            return Verdict.VIOLATION
        is_complete = all(one.is_complete for one in self.progress)
        return Verdict.CLEAN if is_complete else Verdict.UNDECIDED


def explore(
    profiles: Sequence[Profile],
    limits: Limits = Limits(),  # noqa: B008
    on_progress: Callable[[Progress], None] = lambda _: None,
) -> Report:
    """Search all runs within the profiles' bounds. `on_progress` also hears of each end, once."""
    require_asserts()
    report = Report([Progress(profile) for profile in profiles])
    started_ms, was_collecting = clock.monotonic_ms(), gc.isenabled()
    gc.disable()  # the tables have millions of objects, and no cycles
    try:
        with watchdog():
            _Runner(report, limits, on_progress).run()
    except MemoryError:
        report.limit = "memory"
    except KeyboardInterrupt:
        report.limit = "interrupt"
    finally:
        if was_collecting:
            gc.enable()
    report.elapsed_ms = clock.monotonic_ms() - started_ms
    return report


class _Runner:
    def __init__(
        self, report: Report, limits: Limits, on_progress: Callable[[Progress], None]
    ) -> None:
        self._report = report
        self._limits = limits
        self._on_progress = on_progress
        self._started_ms = self._looked_ms = clock.monotonic_ms()

    def run(self) -> None:
        """Deepen the searches until each is complete or cannot help, or a limit is reached."""
        report = self._report
        pending = [(Search(progress.profile), progress) for progress in report.progress]
        most_moves = max(progress.profile.moves for progress in report.progress)
        while pending and report.limit is None:
            search, progress = min(pending, key=lambda pair: _urgency(pair[0]))
            if search.finding is None:
                self._deepen(search, progress)
            if search.finding is not None:
                example = counterexample(search.profile, search.members, search.finding)
                report.found = search.profile, example
                most_moves = len(search.finding.trails) - 2  # the first election does not count
            pending = [
                (search, progress)
                for search, progress in pending
                if search.depth < min(most_moves, search.profile.moves)
            ]

    def _deepen(self, search: Search, progress: Progress) -> None:
        width = search.width
        for done, _ in enumerate(search.deepen(), 1):
            progress.states, progress.share = search.states, done / width
            if clock.monotonic_ms() - self._looked_ms >= LOOK_EVERY_MS:
                self._look()
                self._on_progress(progress)
                if self._report.limit is not None:
                    return
        if search.finding is None:
            progress.depth, progress.share = search.depth, 0.0
            self._on_progress(progress)

    def _look(self) -> None:
        time_ms, memory_bytes = self._limits
        self._looked_ms = clock.monotonic_ms()
        if time_ms is not None and self._looked_ms - self._started_ms >= time_ms:
            self._report.limit = "time"
        elif memory_bytes is not None and _resident_bytes() >= memory_bytes:
            self._report.limit = "memory"


def _resident_bytes() -> int:
    import psutil  # the playground has none, and sets no limit

    return psutil.Process().memory_info().rss


def _urgency(search: Search) -> int:
    """Return which search goes on next: the lowest, or the first of those that are equal."""
    return 0 if search.finding is not None else min(search.width, NARROW)
