"""All faults of one `zraft run`: those in the cluster, those of calls, and the command's pauses."""

import itertools
import random
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from zraft import clock
from zraft.cluster.control import Cluster
from zraft.cluster.faults.expiry import QuickLeases
from zraft.errors import ZraftError
from zraft.faults.calls.counters import Counters
from zraft.faults.calls.injections import (
    RUN_OWNER,
    Injection,
    InjectionPoint,
    count_places,
    read_injections,
    read_places,
    restrict,
)
from zraft.faults.calls.interceptor import is_out
from zraft.faults.calls.records import CallRecord, count_calls, read_calls
from zraft.protocol.node import CALL_FAULTS, FaultRule
from zraft.system.reaper import Reaper
from zraft.testing.live.faults.nemesis import NEMESES, OVERLAPPING, PAUSE_HOLDER, PAUSE_PROGRAM
from zraft.testing.live.faults.schedule import STEP_MS, FaultSchedule, list_faults
from zraft.testing.live.faults.target import InjectedFault, TargetCluster
from zraft.testing.live.run.calls import KeptCalls, Touched, select_calls
from zraft.testing.live.run.holders import HolderPauses
from zraft.testing.live.run.pauses import Pauser, ProgramPauses
from zraft.testing.live.run.replay import Replay
from zraft.testing.rng import RandomStream

POLL_MS = 20  # for the number of calls, at which a pause begins
OPTIONAL = frozenset({"membership", "transfer", "snapshot"})
"""The cluster may refuse these indefinitely, so they are left out instead of waiting."""


def planned_kinds(seed: int, kinds: Sequence[str]) -> Iterator[str]:
    """Yield each kind once, then random ones without end. The order of `kinds` does not matter."""
    stream, kinds = RandomStream(seed, "kinds"), sorted(kinds)
    yield from stream.shuffled(kinds)
    while kinds:
        yield stream.pick(kinds)


class PlannedSchedule(FaultSchedule):
    """Injects the faults of nodes and links, in an order that depends on the seed alone.

    Each fault has random generators of its own, so nothing that the cluster does shifts a later
    draw. A fault that is not possible yet waits for its turn. Only the victims follow the cluster's
    state.
    """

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


class ProgramFaults:
    """Injects the faults of a plan, and records the calls. Create it just before the command."""

    def __init__(self, cluster: Cluster, plan: Replay, directory: Path, reaper: Reaper) -> None:
        self.counts = dict.fromkeys(plan.kinds, 0)
        """The faults that had an effect, by kind; `keep` fills it in."""
        self.struck: list[Injection] = []
        """The same faults, one by one."""
        self.places: list[InjectionPoint] = []
        """Where a fault could have struck, if the plan asks for that."""
        self._directory = directory
        self._records = cluster.faults.record_calls()
        self._faults = cluster.faults
        kinds = plan.kinds if plan.only is None else [strike.kind for strike in plan.only]
        if plan.is_of_search:
            count_places(self._records)
            kinds = kinds or plan.kinds
        of_calls = [kind for kind in CALL_FAULTS if kind in kinds]
        if plan.only is not None:
            restrict(self._records, plan.only)
        planned = cluster.faults.plan_calls(of_calls, plan.seed, owner=RUN_OWNER)
        self._ids = [one.id for one in planned]
        self._outages = [
            Counters(self._records, FaultRule(**one.fields(), id=one.id))
            for one in planned
            if one.kind == "outage"
        ]
        self._pauser = pauser = Pauser(reaper.note_pause)
        self._pauses: list[HolderPauses | ProgramPauses] = []
        if PAUSE_HOLDER in kinds:
            leases = QuickLeases(cluster)
            self._pauses.append(
                HolderPauses(plan.seed, self._records, leases, pauser, self._is_outage, plan.only)
            )
        if PAUSE_PROGRAM in kinds:
            count = partial(count_calls, self._records)
            self._pauses.append(ProgramPauses(plan.seed, count, pauser, plan.only))
        target = TargetCluster(cluster, random.Random(plan.seed))
        in_cluster = [kind for kind in plan.kinds if kind in NEMESES]
        self._schedule = PlannedSchedule(target, in_cluster, directory, plan.seed, plan.only)
        self._due_ms = clock.now_ms() + self._schedule.next_step_ms()

    @property
    def in_cluster(self) -> dict[Injection, str]:
        """The faults of nodes and links that had an effect, in words."""
        return {one: fault.what for one, fault in self._schedule.struck.items() if fault.hits != 0}

    def _is_outage(self) -> bool:
        return any(map(is_out, self._outages))

    def next_step_ms(self) -> int:
        """Return the time until `step` is due."""
        left_ms = max(1, self._due_ms - clock.now_ms())
        return min(left_ms, POLL_MS) if self._pauses else left_ms

    def step(self, command_pid: int) -> None:
        """Begin and end the faults that are due."""
        self._pauser.resume_due()
        for pauses in self._pauses:
            pauses.step(command_pid)
        if (now_ms := clock.now_ms()) >= self._due_ms:
            self._schedule.undo_due(now_ms)
            self._schedule.inject()
            self._due_ms = clock.now_ms() + self._schedule.next_step_ms()

    def stop_pausing(self) -> None:
        """Let a paused process continue, and pause no other."""
        self._pauser.close()

    def undo_all(self) -> None:
        """End all faults. A call that one of them holds up is recorded when it is let go."""
        self.stop_pausing()
        if self._ids:
            with suppress(ZraftError):  # the command has healed them, or removed the cluster
                self._faults.heal(*self._ids)
        self._schedule.undo_all()

    def keep(self, exit_code: int, *, values: bool) -> KeptCalls:
        """Save the calls and the faults at the client in the run's directory; return the calls."""
        records, total = read_calls(self._records)
        kept = select_calls(records, total)
        kept.exit = exit_code
        kept.pauses = self._pauser.done
        if not values:
            kept.drop_values()
        kept.save(self._directory)
        touched = (_as_fault(call) for call in kept.calls if call.fault)
        pauses = (pause for pause in kept.pauses if pause.kind == PAUSE_PROGRAM)
        list_faults(self._directory, [*touched, *pauses])
        self.struck = [*read_injections(self._records), *self.in_cluster]
        self.struck += [strike for source in self._pauses for strike in source.struck]
        self.places = read_places(self._records)
        counts = Counter(strike.kind for strike in self.struck)
        self.counts = {kind: counts[kind] for kind in self.counts}
        return kept


def _as_fault(call: CallRecord) -> InjectedFault:
    suspended_ms = clock.now_ms() - clock.monotonic_ms()  # by which the two clocks differ
    return InjectedFault(
        kind=call.fault,
        nodes=[call.node] if call.node else [],
        what=Touched(call).describe(),
        began_ns=call.mono_ns,
        until_ms=call.mono_ns // 1_000_000 + call.took_ms + suspended_ms,
        hits=1,
    )
