"""The faults of this node's disk and clocks: turns the supervisor's rules into their effects.

They arrive, are renewed and end like link faults (`zraft.node.admin.faults`). Their times are on
the host's clock, which no fault changes.

    log, snapshots, small files ──▶ switch ──▶ [slow or failing] ──▶ [tracked] ──▶ the real files

While writes are tracked, SIGPWR cuts the power, and so does a crash point: the process loses
unsynced data, records how much in `exit.json`, and kills itself. The signal's handler runs wherever
the node is, also between a write and its sync. Without tracking, SIGPWR just ends the process.
"""

import os
import random
import signal
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from zraft import clock
from zraft.errors import ConfigError
from zraft.faults import crashpoints
from zraft.faults.clock import FaultyClocks
from zraft.faults.disk import FaultyFiles
from zraft.faults.files import FilesSwitch
from zraft.faults.node_faults import (
    AT_START,
    LEASE_MS,
    RECORD,
    NodeFault,
    check_node_fault,
    describe,
)
from zraft.node.process_files import NODE_FILE, PROGRESS_FILE, write_exit_file
from zraft.protocol.node import DISK_FAULTS, POWER_CUT, FaultRule, FaultStatus
from zraft.storage.files import Files
from zraft.system.signals import POWER_SIGNAL
lazy from zraft.faults.power import TrackedFiles, lose_content
lazy from zraft.faults.sqlite_files import TrackedDatabases


class _Record(msgspec.Struct, frozen=True):
    """The field of the supervisor's `faults.json` that a node reads."""

    healed: list[str] = []


class NodeFaults:
    """Manages the injected faults of this node's disk and clocks, and logs their start and end."""

    def __init__(self, directory: Path, real: Files) -> None:
        """`directory` is the node's, and has its name."""
        self._switch = FilesSwitch(real)
        self.files = self._switch.files
        """The file system for everything that the node stores."""
        self.clocks = FaultyClocks()
        self.on_clock_change: list[Callable[[], None]] = []
        self.on_power_cut: Callable[[], None] = lambda: None
        self._directory = directory
        self._real = real
        self._emit: Callable[..., None] | None = None
        self._held: dict[str, NodeFault] = {}
        self._tracked: TrackedFiles | None = None
        self._databases: TrackedDatabases  # while writes are tracked
        self._record = ""

    def inherit(self, environ: Mapping[str, str]) -> None:
        """Put the faults in force that the supervisor started this process with."""
        self._record = environ.get(RECORD, "")
        try:
            rules = msgspec.json.decode(environ.get(AT_START, "[]"), type=list[FaultRule])
        except msgspec.MsgspecError as error:
            raise ConfigError(
                f"${AT_START} is not a list of faults", why=str(error), try_="unset it"
            ) from error
        # Python can take longer than a lease to start, and no renewal could arrive meanwhile.
        renewed = partial(msgspec.structs.replace, lease_until_ms=clock.host_now_ms() + LEASE_MS)
        self.hold([rule if rule.lease_until_ms is None else renewed(rule) for rule in rules])

    def report_to(self, emit: Callable[..., None]) -> None:
        """Write events from now on, beginning with the faults in force."""
        self._emit = emit
        self._report([fault.rule for fault in self._held.values()], ended=[])

    def hold(self, rules: Sequence[FaultRule]) -> dict[str, int]:
        """Replace the faults with those of `rules` that name this node; return their hits by id.

        Raises:
            ControlError: one of them is invalid; nothing has changed.
        """
        me, host_ms = self._directory.name, clock.host_now_ms()
        wanted = [rule for rule in rules if me in rule.nodes and not rule.is_over(host_ms)]
        for rule in wanted:
            check_node_fault(rule)
        before, held, new = dict(self._held), {}, []
        for rule in wanted:
            if rule.id in before and before[rule.id].rule.is_same(rule):
                fault = before.pop(rule.id)
                fault.rule = rule
            else:
                fault = NodeFault(rule, random.Random(f"{rule.seed}:{me}"))
                fault.hits = int(rule.kind == "clock")
                new.append(rule)
            held[rule.id] = fault
        self._held = held  # in one step, because a power cut may interrupt this method
        self._apply(new, ended=[fault.rule for fault in before.values()])
        return {status.id: status.hits for status in self.statuses()}

    def next_deadline_ms(self) -> int | None:
        """Return when the next fault ends, on the loop's clock."""
        ends_ms = [end for fault in self._held.values() if (end := fault.rule.end_ms) is not None]
        return self.clocks.loop_ms(min(ends_ms)) if ends_ms else None

    def expire(self) -> None:
        """End the faults whose time or lease is up."""
        if self._held:
            self.hold([fault.rule for fault in self._held.values()])

    def statuses(self) -> list[FaultStatus]:
        """Return the faults in force."""
        if self._tracked is not None:
            writes, self._tracked.writes = self._tracked.writes, 0
            for fault in self._of_kind("track-writes"):
                fault.hits += writes
        host_ms = clock.host_now_ms()
        return [
            FaultStatus(fault.rule.kind, [], fault.hits, fault.left_ms(host_ms), id_, fault.rule)
            for id_, fault in self._held.items()
        ]

    def _apply(self, new: list[FaultRule], ended: list[FaultRule]) -> None:
        kinds = {rule.kind for rule in (*new, *ended)}
        if kinds - {"clock"}:
            self._apply_to_disk()
        if "clock" in kinds:
            faults = [fault.rule for fault in self._of_kind("clock")]
            self.clocks.apply(faults, [rule for rule in new if rule.kind == "clock"])
            for notify in self.on_clock_change:
                notify()
        self._report(new, ended)

    def _apply_to_disk(self) -> None:
        is_tracked = bool(self._of_kind("track-writes"))
        if is_tracked and self._tracked is None:
            self._databases = TrackedDatabases(self._directory)
            tracked = self._tracked = TrackedFiles(self._real)
            signal.signal(POWER_SIGNAL, lambda *_: tracked.between_changes(self._cut_power))
            crashpoints.instead_of_kill = self._cut_power
        elif not is_tracked and self._tracked is not None:
            signal.signal(POWER_SIGNAL, signal.SIG_DFL)
            crashpoints.instead_of_kill = None
            self._tracked.stop_tracking()
            self._tracked = None
        files = self._real if self._tracked is None else self._tracked.files
        faults = self._of_kind(*DISK_FAULTS)
        self._switch.use(FaultyFiles(files, faults, self._is_healed).files if faults else files)

    def _is_healed(self, fault_id: str) -> bool:
        try:
            record = msgspec.json.decode(Path(self._record).read_bytes(), type=_Record)
        except OSError, msgspec.MsgspecError:
            return False  # no supervisor has started this process
        return fault_id in record.healed

    def _cut_power(self) -> None:
        signal.signal(POWER_SIGNAL, signal.SIG_IGN)  # a second cut must not interrupt this one
        try:
            assert self._tracked is not None, "only then is this a handler"
            faults = self._of_kind("track-writes")
            if faults:  # else the last one is just ending
                loss = self._tracked.cut_power(faults[-1].random)
                loss = self._databases.cut_power(faults[-1].random, loss)
                for name in (NODE_FILE, PROGRESS_FILE):
                    lose_content(self._directory / name, faults[-1].random)
                self.on_power_cut()
                code = 128 + signal.SIGKILL
                write_exit_file(self._directory, code=code, reason=POWER_CUT, power_loss=loss)
        finally:
            os.kill(os.getpid(), signal.SIGKILL)

    def _of_kind(self, *kinds: str) -> list[NodeFault]:
        return [fault for fault in self._held.values() if fault.rule.kind in kinds]

    def _report(self, new: list[FaultRule], ended: list[FaultRule]) -> None:
        if self._emit is None:
            return
        for rule in ended:
            self._emit("fault.cleared", fault=rule.id, rule=describe(rule), links=[])
        for rule in new:
            self._emit("fault.injected", fault=rule.id, rule=describe(rule), links=[])
