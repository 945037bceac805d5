"""When faults begin and end. The choice adapts to the run, so that each kind has an effect."""

from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from zraft.testing.live.faults.nemesis import NEMESES, OVERLAPPING
from zraft.testing.live.faults.target import InjectedFault, TargetCluster

FAULTS = "faults.jsonl"
STEP_MS = (100, 900)  # between two faults
WEIGHTED = frozenset({"disk", "power", "clock"})
"""A run without these kinds draws without weights, so that a saved seed keeps its faults."""


class FaultSchedule:
    """Injects random faults, reverts them, and lists them in a run's directory. It never waits."""

    def __init__(self, target: TargetCluster, kinds: Sequence[str], directory: Path) -> None:
        self.counts: Counter[str] = Counter()
        """The faults that are over and had an effect, by kind."""
        self.active: list[InjectedFault] = []
        self._target = target
        self._nemeses = {kind: NEMESES[kind]() for kind in kinds}
        self._directory = directory

    def next_step_ms(self) -> int:
        """Draw the time until the next fault."""
        return self._target.rng.randint(*STEP_MS)

    def inject(self) -> InjectedFault | None:
        """Inject one fault; return None if every kind must wait, or there was no victim."""
        waiting = {fault.kind for fault in self.active} - OVERLAPPING
        kinds = [kind for kind in self._nemeses if kind not in waiting]
        if not kinds:
            return None
        fault = self._nemeses[self._draw(kinds)].strike(self._target)
        if fault is not None:
            self.active.append(fault)
        return fault

    def undo_due(self, now_ms: int) -> None:
        """Revert the faults whose time is up."""
        self._undo([fault for fault in self.active if fault.until_ms <= now_ms])

    def undo_all(self) -> None:
        """Revert all faults. Killed and paused nodes still return only after their time."""
        self._undo([*self.active])

    def _draw(self, kinds: list[str]) -> str:
        if WEIGHTED.isdisjoint(self._nemeses):
            return self._target.rng.choice(kinds)
        # Among many kinds, a fair draw would often leave one out of a whole run.
        weights = [1 if self.counts[kind] else len(self._nemeses) for kind in kinds]
        return self._target.rng.choices(kinds, weights)[0]

    def _undo(self, faults: list[InjectedFault]) -> None:
        for fault in faults:
            self.active.remove(fault)
            self._nemeses[fault.kind].undo(self._target, fault)
            if fault.hits != 0:
                self.counts[fault.kind] += 1
            list_faults(self._directory, [fault])


def list_faults(directory: Path, faults: Iterable[InjectedFault]) -> None:
    """Add faults to the list in a run's directory."""
    if lines := b"".join(msgspec.json.encode(fault) + b"\n" for fault in faults):
        with (directory / FAULTS).open("ab") as file:
            file.write(lines)
