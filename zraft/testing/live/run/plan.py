"""The faults of nodes and links in `zraft run`: a sequence that depends on the seed alone.

Each fault has random generators of its own, so nothing that the cluster does shifts a later draw.
A fault that is not possible yet waits for its turn. Only the victims follow the cluster's state.
"""

import itertools
import random
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from zraft.faults.calls.injections import Injection
from zraft.testing.live.faults.nemesis import OVERLAPPING
from zraft.testing.live.faults.schedule import STEP_MS, FaultSchedule
from zraft.testing.live.faults.target import InjectedFault, TargetCluster
from zraft.testing.rng import RandomStream

OPTIONAL = frozenset({"membership", "transfer", "snapshot"})
"""The cluster may refuse these indefinitely, so they are left out instead of waiting."""


def planned_kinds(seed: int, kinds: Sequence[str]) -> Iterator[str]:
    """Yield each kind once, then random ones without end. The order of `kinds` does not matter."""
    stream, kinds = RandomStream(seed, "kinds"), sorted(kinds)
    yield from stream.shuffled(kinds)
    while kinds:
        yield stream.pick(kinds)


class PlannedSchedule(FaultSchedule):
    """Injects the faults of a seed in their order."""

    def __init__(
        self,
        target: TargetCluster,
        kinds: Sequence[str],
        directory: Path,
        seed: int,
        only: Collection[Injection] | None = None,
    ) -> None:
        """With `only`, other faults are left out, and their time passes."""
        super().__init__(target, kinds, directory)
        self.struck: dict[Injection, InjectedFault] = {}
        self._only = only
        self._seed = seed
        self._plan = zip(itertools.count(), planned_kinds(seed, kinds))
        self._number = 0
        self._kind: str | None = None
        self._advance()

    def next_step_ms(self) -> int:
        """Return the time until the next fault, or until the next attempt at it."""
        return RandomStream(self._seed, f"step {self._number}").between(*STEP_MS)

    def inject(self) -> InjectedFault | None:
        """Inject the next fault; return None if it has to wait, or was left out."""
        kind = self._kind
        if kind is None or kind in {fault.kind for fault in self.active} - OVERLAPPING:
            return None
        strike = Injection(kind, self._number)
        if self._only is not None and strike not in self._only:
            self._advance()
            return None
        self._target.rng = random.Random(f"{self._seed} fault {self._number}")
        fault = self._nemeses[kind].strike(self._target)
        if fault is not None:
            self.active.append(fault)
            self.struck[strike] = fault
        if fault is not None or kind in OPTIONAL:
            self._advance()
        return fault

    def _advance(self) -> None:
        self._number, self._kind = next(self._plan, (0, None))
        self._target.victim_rng = random.Random(f"{self._seed} victims {self._number}")
