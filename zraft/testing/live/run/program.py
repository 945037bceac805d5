"""All faults of one `zraft run`: those in the cluster, those of calls, and the command's pauses."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

from zraft import clock
from zraft.calls.records import CallRecord, count_calls, read_calls
from zraft.cluster.control import Cluster
from zraft.errors import ZraftError
from zraft.protocol.node import CALL_FAULTS
from zraft.system.reaper import Reaper
from zraft.testing.live.faults.nemesis import NEMESES, PAUSE_PROGRAM
from zraft.testing.live.faults.schedule import list_faults
from zraft.testing.live.faults.target import InjectedFault, TargetCluster
from zraft.testing.live.run.calls import KeptCalls, Touched, select_calls
from zraft.testing.live.run.pauses import ProgramPauses
from zraft.testing.live.run.plan import PlannedSchedule
from zraft.testing.live.run.replay import Replay

OWNER = "run"
POLL_MS = 20  # for the number of calls, at which a pause begins


class ProgramFaults:
    """Injects the faults of a plan, and records the calls. Create it just before the command."""

    def __init__(self, cluster: Cluster, plan: Replay, directory: Path, reaper: Reaper) -> None:
        self.counts = dict.fromkeys(plan.kinds, 0)
        """The faults that had an effect, by kind; `keep` fills it in."""
        self._directory = directory
        self._records = cluster.faults.record_calls()
        self._faults = cluster.faults
        of_calls = [kind for kind in CALL_FAULTS if kind in plan.kinds]
        self._ids = [one.id for one in cluster.faults.plan_calls(of_calls, plan.seed, owner=OWNER)]
        self._pauses = None
        if PAUSE_PROGRAM in plan.kinds:
            count = partial(count_calls, self._records)
            self._pauses = ProgramPauses(plan.seed, count, reaper.note_pause)
        target = TargetCluster(cluster, random.Random(plan.seed))
        in_cluster = [kind for kind in plan.kinds if kind in NEMESES]
        self._schedule = PlannedSchedule(target, in_cluster, directory, plan.seed)
        self._due_ms = clock.now_ms() + self._schedule.next_step_ms()

    def next_step_ms(self) -> int:
        """Return the time until `step` is due."""
        left_ms = max(1, self._due_ms - clock.now_ms())
        return left_ms if self._pauses is None else min(left_ms, POLL_MS)

    def step(self, command_pid: int) -> None:
        """Begin and end the faults that are due."""
        if self._pauses is not None:
            self._pauses.step(command_pid)
        if (now_ms := clock.now_ms()) >= self._due_ms:
            self._schedule.undo_due(now_ms)
            self._schedule.inject()
            self._due_ms = clock.now_ms() + self._schedule.next_step_ms()

    def stop_pausing(self) -> None:
        """Let a paused process continue, and pause no other."""
        if self._pauses is not None:
            self._pauses.close()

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
        kept.pauses = [] if self._pauses is None else self._pauses.done
        if not values:
            kept.drop_values()
        kept.save(self._directory)
        touched = (_as_fault(call) for call in kept.calls if call.fault)
        list_faults(self._directory, [*touched, *kept.pauses])
        counts = self._schedule.counts + Counter(record.fault for record in records)
        counts[PAUSE_PROGRAM] = len(kept.pauses)
        self.counts = {kind: counts[kind] for kind in self.counts}
        return kept


def _as_fault(call: CallRecord) -> InjectedFault:
    suspended_ms = clock.now_ms() - clock.monotonic_ms()  # by which the two clocks differ
    return InjectedFault(
        kind=call.fault,
        nodes=[call.node],
        what=Touched(call).describe(),
        began_ns=call.mono_ns,
        until_ms=call.mono_ns // 1_000_000 + call.took_ms + suspended_ms,
        hits=1,
    )
