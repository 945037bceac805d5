"""What all parts share: their options, their results, and alternating rounds.

Contenders take turns, and every other round reverses their order, so that a machine that gets
faster or slower favours none. Each gets a new cluster in each round, unless its age is the point.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import astuple, replace

from scripts.benchmarks.command import tell
from scripts.benchmarks.compare.contenders import (
    Contender,
    Sample,
)
from scripts.benchmarks.place import Place, open_place
from zraft.testing.bench.generator import Load
from zraft.testing.bench.plot import figure

Samples = dict[str, dict[str, list[Sample]]]
"""By load and contender, one for each round."""
Timed = Callable[[str], AbstractContextManager[None]]


def untimed(_title: str) -> AbstractContextManager[None]:
    """The default of `Plan.timed`."""
    return nullcontext()


class Plan(NamedTuple):
    """How to measure; the options of the command."""

    place: Place
    rounds: int
    duration_ms: int | None  # None if the loads have a count
    before: str
    release: str
    scale: float = 1
    timed: Timed = untimed
    """Encloses the measurement of a title without its set-up, for those who watch the machine."""

    def scaled(self, count: int) -> int:
        """Return how many keys, objects or bytes to use instead of `count`."""
        return math.ceil(self.scale * count)


class Result(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The measurements of one part."""

    samples: Samples = msgspec.field(default_factory=dict)
    times_ms: dict[str, list[float]] = msgspec.field(default_factory=dict)
    figures: dict[str, dict[str, list[float]]] = msgspec.field(default_factory=dict)
    idle_mb: list[float] = msgspec.field(default_factory=list)  # of each etcd gateway
    counts: dict[str, int] = msgspec.field(default_factory=dict)  # of all rounds together
    failures: list[str] = msgspec.field(default_factory=list)  # however slow the machine is
    notes: list[str] = msgspec.field(default_factory=list)  # command, machine, versions
    version: str = ""  # of zraft
    release: str = ""  # the version of the contender `release`, if there is one
    missing: list[str] = msgspec.field(default_factory=list)  # contenders that are not installed

    def add(self, row: str, column: str, value: float) -> None:
        """Record one round's figure for a cell of the table."""
        self.figures.setdefault(row, {}).setdefault(column, []).append(round(value, 3))
        tell(f"{row}; {column}: {figure(value)}")


class Task(msgspec.Struct, frozen=True):
    """A load that is a method of an object which the contender has."""

    run: Callable[[Any, int], Sample]
    duration_ms: int = 0


def writes(*outstanding: int) -> dict[str, Load]:
    """Return loads of writes by their names."""
    return {f"writes × {count}": Load(outstanding=count) for count in outstanding}


def reads(*outstanding: int) -> dict[str, Load]:
    """Return loads of linearizable reads by their names."""
    return {f"reads × {count}": Load(outstanding=count, read_share=1) for count in outstanding}


Entrant = tuple[str, Contender, Mapping[str, Load | Task]]


def in_turns[T](plan: Plan, contenders: Sequence[T]) -> Iterator[tuple[int, T]]:
    """Yield the number of the round, and whose turn it is."""
    for number in range(1, plan.rounds + 1):
        for contender in contenders if number % 2 else reversed(contenders):
            yield number, contender


def alternate(plan: Plan, entrants: Sequence[Entrant]) -> Result:
    """Run the contenders in alternating order, for all rounds of the plan."""
    samples: Samples = {}
    for number, (name, contender, loads) in in_turns(plan, entrants):
        with open_place(str(plan.place.data)) as place, contender(place) as measure:
            for title, load in loads.items():
                with plan.timed(title):
                    found = measure(replace(load, duration_ms=plan.duration_ms))
                rounded = Sample(*(round(value, 3) for value in astuple(found)))
                samples.setdefault(title, {}).setdefault(name, []).append(rounded)
                tell(f"round {number}, {name}, {title}: {figure(found.per_s)}/s")
    return Result(samples=samples)
