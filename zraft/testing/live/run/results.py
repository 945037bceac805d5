"""What a run, a search and a shrinking have found, and how far they have come."""

from __future__ import annotations

import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from zraft import clock
from zraft.faults.calls.injections import InjectionPoint
from zraft.inputs.units import format_ms
from zraft.testing.live.run.findings import Narrator, ranked
lazy from zraft.faults.calls.injections import Injection
lazy from zraft.system.child import ExitStatus
lazy from zraft.testing.live.run.calls import KeptCalls

Verdict = Literal["survived", "failed", "unconfirmed", "unreached", "untried"]
OUTPUT_LINES = 5
WIDTH = 20


class Result(NamedTuple):
    """How one run ended. `faults` counts those that had an effect, by kind."""

    ended: ExitStatus
    is_interrupted: bool
    seed: int
    faults: Mapping[str, int]
    directory: Path
    calls: KeptCalls
    struck: Sequence[Injection] = ()
    in_cluster: Sequence[str] = ()  # the faults of nodes and links
    is_restricted: bool = False  # to the faults that shrinking has left
    places: Sequence[InjectionPoint] = ()  # if the run has listed them


class Shrunk(msgspec.Struct, kw_only=True):
    """What `--shrink` has achieved: the faults `before` and `after` its `runs`."""

    before: int
    after: int = 0
    runs: int = 0
    ended: Literal["done", "budget", "interrupted"] = "done"
    replays: int = 0
    replays_failed: int = 0
    first_directory: str


class Failure(NamedTuple):
    """What is kept of a run that has failed. Like failures have the same `topic`."""

    ended: ExitStatus
    directory: Path
    finding: str
    topic: str
    output: list[str]

    @classmethod
    def of(cls, result: Result, output: bytes) -> Failure:
        """Describe a run with at most one fault, given the end of its output."""
        found = ranked(Narrator(result.calls).findings())
        finding, topic = (found[0].text, found[0].topic) if found else ("", "")
        text = output.decode(errors="backslashreplace") if result.calls.values else ""
        lines = [line for line in text.splitlines() if line.strip()]
        return cls(result.ended, result.directory, finding, topic, lines[-OUTPUT_LINES:])


@dataclass
class Trial:
    """A place, and what its fault did to the command."""

    place: InjectionPoint
    verdict: Verdict = "untried"
    failure: Failure | None = None


@dataclass
class Search:
    """What a search has found. `first` is its run without faults."""

    first: Result
    trials: list[Trial] = field(default_factory=list)
    runs: int = 1
    ended: Literal["done", "budget", "interrupted", "fails-without-faults"] = "done"
    without_faults: Failure | None = None
    _early_end: ExitStatus | None = None

    def interrupt(self, ended: ExitStatus) -> None:
        """Note an early end. That is no success, even if the command has exited with 0."""
        self.ended = "interrupted"
        self._early_end = ended._replace(code=ended.code or 128 + signal.SIGINT)

    def fail_without_faults(self, failure: Failure) -> None:
        """Note a failure that no fault has caused."""
        self.ended = "fails-without-faults"
        self.without_faults = failure
        self._early_end = failure.ended

    def failed(self) -> list[tuple[Trial, Failure]]:
        """Return the failures in their order, but those that were confirmed first."""
        found = [(trial, trial.failure) for trial in self.trials if trial.failure]
        return sorted(found, key=lambda pair: pair[0].verdict != "failed")

    def status(self) -> ExitStatus:
        """Return how zraft has to end."""
        otherwise = self._early_end or self.first.ended
        return next((failure.ended for _, failure in self.failed()), otherwise)


class Progress:
    """Times a series of runs. Create it just before the first."""

    def __init__(self) -> None:
        self._began_ms = clock.now_ms()

    def bar(self, done: int, left: int) -> str:
        """Return `[#####...............] about 45s left`, after at least one run."""
        filled = WIDTH * done // (done + left)
        left_s = round((clock.now_ms() - self._began_ms) / done * left / 1000)
        time = f"{left_s}s" if left_s < 60 else format_ms(left_s * 1000)
        return f"[{'#' * filled:.<{WIDTH}}] about {time} left"
