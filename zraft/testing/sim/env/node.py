"""One simulated node: a production `Server` with its core, log and state machine.

An iteration runs at one instant of simulated time. Its cost, which is mostly syncs, is added up in
`local_us`, and the node is busy until then: it reads nothing, and what it sends after a sync leaves
after the sync. Its CPU work takes another `iteration_us`. Messages that arrive in the meantime wait
for the next iteration.

`Iteration` chooses between quick and full iterations as in production. Few worlds are as busy as
that takes, so most nodes count as busy sooner. Some also run full iterations at random, as after a
connection event.

An iteration can stall after it has read the clock and before it receives. It is then run when the
stall ends, with the messages that have arrived by then, and its clock shows the old time until it
receives.

A process can crash between iterations or in the middle of one, when its `CrashTrigger` fires at a
disk or send step. So a crash may leave a batch half-written, an entry sent but not stored, or a
vote stored but not sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from zraft.core.messages import InstallSnapshot, Message
from zraft.core.model import MemberId
from zraft.core.notices import Notice
from zraft.core.ready import Ready
from zraft.core.state import FAR_MS
from zraft.errors import (
    ChangedResultError,
    ConfigError,
    ContradictedError,
    CorruptLogError,
    DivergedError,
    ForeignDataError,
    LevelError,
    MissedDeployError,
    OutdatedDataError,
    StorageError,
    UnusableStateError,
)
from zraft.faults.links import LinkFaultSet
from zraft.machine.levels import NEWEST, WITH_ESCAPED_BATCHES
from zraft.node.end_mark import EndMarker
from zraft.node.server.iteration import CallAbandoned
from zraft.node.server.ports import ForwardBatch, RequestBatch
from zraft.node.server.server import Server
from zraft.node.server.user_code.ports import InnerIterationPort
from zraft.protocol.client import Code, Consistency, Reply, Request
from zraft.storage.recovery import recover
from zraft.testing.sim.checks.iterations import check_skipped_passes
from zraft.testing.sim.env.clock import NodeClock
from zraft.testing.sim.env.code import Source
from zraft.testing.sim.env.core import ObservedRaft
from zraft.testing.sim.env.crash_trigger import CrashTrigger
from zraft.testing.sim.env.disk import SimulatedDisk, Stopped
from zraft.testing.sim.env.long_entries import LongEntries, ProcessEnded
from zraft.testing.sim.env.node_parts import (
    count_boot,
    make_core,
    make_iteration,
    make_marker,
    make_server,
    open_disk,
)
from zraft.testing.sim.env.origins import Origin, Origins
from zraft.testing.sim.env.ports import SimBulk, SimClients, SimPeers
from zraft.testing.sim.env.settings import NodeSettings
from zraft.testing.sim.env.slow_queries import SlowQueries
from zraft.testing.sim.env.storage import Shadow, SimStorage, make_disk, make_empty_disk
from zraft.testing.sim.trace import Violation
from zraft.transport.base import PeerDown

if TYPE_CHECKING:
    from zraft.testing.sim.checks.invariants import Invariants
    from zraft.testing.sim.env.discovery import SimDiscovery
    from zraft.testing.sim.env.network import Network
    from zraft.testing.sim.faults.rollbacks import Rollbacks
    from zraft.testing.sim.scene import Scene

_BUSY, _UNAVAILABLE = int(Code.BUSY), int(Code.UNAVAILABLE)
_NOT_LEADER, _UNSUPPORTED = int(Code.NOT_LEADER), int(Code.UNSUPPORTED)
_MARKS = {
    "apply.outrun": "acks_withheld",
    "storage.read_failed": "entry_unreadable",
    "query.long": "query_in_worker",
}
PREPARE_BYTES = 8192
INBOX_LIMIT = 4096
MAX_STEP_US = 10_000_000
MAX_READ_US = 4_000
UPGRADE_US = 50_000
SPARES_LATER_US = 10_000_000  # operators upgrade spare nodes last


def _no_terms(index: int) -> list[int]:
    """Stand in for the terms in a snapshot, in a world that has no one committed log."""
    return [0] * index


class _ReadError(StorageError):
    """An injected failure of a read."""


class WorldCallbacks(Protocol):
    """The callbacks through which a process affects the world, apart from peer messages."""

    rollbacks: Rollbacks
    long_entries: LongEntries | None

    def on_death(self, node: SimNode) -> None:
        """Handle the exit of a node's process."""
        ...

    def forward(self, node: SimNode, leader: MemberId, requests: list[Request]) -> bool:
        """Forward requests to the leader; return False if its process is down."""
        ...

    def answer(self, node: SimNode, client: bytes, replies: list[Reply]) -> None:
        """Send replies to a client, or to the node that forwarded the requests."""
        ...


class SimNode:
    """One member: its disk, which survives crashes, and its current process."""

    def __init__(
        self,
        scene: Scene,
        member_id: MemberId,
        *,
        network: Network,
        checks: Invariants,
        outside: WorldCallbacks,
    ) -> None:
        self.plan = plan = scene.plan
        self.base = scene.base
        self.checks = checks
        self._scheduler = scene.scheduler
        self._trace = scene.trace
        self._reach = scene.reach
        self._note = scene.note
        self._listener = scene.listener
        self._network = network
        self._committed_log = scene.committed_log
        self._outside = outside
        self.member_id = member_id
        self.draws = scene.draws(f"node {member_id}")
        self.clock = NodeClock(
            self.draws.between(1, 10_000_000_000), plan.drifts_ppm[member_id - 1]
        )
        self.mount(make_disk(member_id, scene.base))
        self.shadow = Shadow(_no_terms if plan.restores else scene.committed_log.terms_to)
        self.outdated: Shadow | None = None  # that of an outdated disk, while one is mounted
        self.is_wiped = False  # its disk is permanently lost
        self.has_power = True  # its host runs
        self.is_kept_down = False  # it is kept down, to become a stale member
        self.discovery: SimDiscovery | None = None  # with several hosts
        self.has_failed = False  # it has stopped with an exit code after which it stays down
        self.incarnation = 0  # counts its processes
        self.boot = 0  # the incarnation that its disk gave the last one: lower after a restore
        self.read_faults = plan.read_faults
        self._read_draws = scene.draws(f"reads of node {member_id}")
        self.level = 0  # the highest feature level that its current or last process supports
        self._long_entries = outside.long_entries
        revision = member_id % 2 if plan.mixes_builds else 0
        self.installed = Source(
            revision=revision
        )  # what its next process gets, in a world with edits
        self.code = self.installed  # of its current or last process
        self.server: Server | None = None
        self.raft: ObservedRaft
        self.storage: SimStorage
        self._apply_us, self._iteration_us = plan.apply_us, plan.iteration_us
        self._step_us = plan.step_us
        self._iteration_draws = scene.draws(f"turns of node {member_id}")
        self.full_share = self._iteration_draws.pick(
            (0.0, 0.0, 0.1, 0.5)
        )  # of iterations that may be quick
        self.worker_draws = scene.draws(f"worker of node {member_id}")
        self.process_draws = scene.draws(f"processes of node {member_id}")
        self.settings = NodeSettings(plan, scene.draws(f"settings of node {member_id}"))
        self.link_faults = LinkFaultSet()  # those it knows of; the network applies them
        self.replies_sent = 0
        self.crash_trigger = CrashTrigger()
        self.next_sync_us = 0  # extra cost of the next sync
        self.next_stall_us = (
            0  # how long the next iteration with messages stalls before it receives
        )
        self._reset()

    def _reset(self) -> None:
        """Reset all state that does not survive the process."""
        self.level_of = self._network.level_of
        heard = partial(self._network.incarnation_heard, self.member_id)
        self.peers = SimPeers(self.send, heard, self._before_receive, self._reach)
        self.bulk = SimBulk(self.send)
        self.clients = SimClients(self._forward, self._answer)
        self.origins = Origins(self.incarnation)
        self._held: list[Message] = []
        self._marker: EndMarker | None = None
        self.local_us = self.busy_us = self.last_iteration_us = self.overshoot_us = 0
        self.paused = False
        self.was_paused = self.was_stalled = False
        self.free_us = 0  # when it reads again: at or after `busy_us`, when its disk has answered
        self._iteration_due_us = -1  # when the next iteration for pending input is due
        self.wake_us = -1
        self._deadline_ms = 0  # the server's next deadline after the last iteration
        self.is_stopping = False
        self._stops_asked = 0  # since the last iteration
        self._more = self._was_quick = self._had_requests = False
        self._stalled_inbox = (
            0  # while an iteration is stalled: the messages that waited at its start
        )
        self._clock_reads = 0
        self._resumed_us = 0  # when its last long entry ended
        self._to_prepare = self.plan.prepares

    def mount(self, disk: SimulatedDisk) -> None:
        """Attach a disk."""
        self.disk = disk
        self.disk.on_step = self._on_disk_step
        self.disk.short_write_bytes = self.plan.short_write_bytes

    # Start and end

    @property
    def can_start(self) -> bool:
        """Whether its host has power and the node is not being kept down."""
        return self.has_power and not self.is_kept_down and not self.has_failed

    @property
    def is_idle(self) -> bool:
        """Whether it is neither paused nor in the middle of an iteration."""
        return not self.paused and self.busy_us <= self._scheduler.now_us

    @property
    def is_stalled(self) -> bool:
        """Whether messages wait for a stalled iteration, or for the I/O thread after a pause."""
        return bool(self._stalled_inbox or self._held)

    @property
    def is_mid_call(self) -> bool:
        """Whether a long entry runs, so that its iterations are inner ones."""
        return self.server is not None and self.server.replica.is_mid_call

    def start(self) -> None:
        """Start the process: recover the log, then run as a follower."""
        assert self.server is None
        self.boot = self.incarnation = self.incarnation + 1
        self.code = self.installed
        self._reset()
        is_spare = self.member_id not in self.base.voters and self.discovery is None
        upgrade_us = self.plan.upgrade_us + (SPARES_LATER_US if is_spare else 0)
        is_newest = self.level == NEWEST.number or self._scheduler.now_us >= upgrade_us
        self.level = NEWEST.number if is_newest else self.plan.old_level
        self.local_us = self._scheduler.now_us + self.draws.between(1_000, 20_000)
        try:
            mark = count_boot(self) if self.plan.restores else None
            storage, store = open_disk(self, self.report, mark)
            recovered = recover(storage, store, mark)
            self._marker = None if mark is None else make_marker(self, mark, storage.wal, store)
            if storage.survived is not None:
                self._reach("batch_survived" if storage.survived else "batch_lost")
            self.storage, storage.before_read = storage, self._before_read
            self.raft = make_core(self, recovered)
            changes = recovered.released.user_changes
            self.server = make_server(self, self.raft, storage, store, changes)  # this may write
        except Stopped:
            self._reach("crash_in_start")
            self._die(power=self.crash_trigger.power, how="in start")
            return
        except StorageError as error:
            self._on_storage_error(error)
            return
        self._iteration = make_iteration(self, self.server)
        if self.plan.query_us:
            SlowQueries(self, self.server, self._scheduler, self._reach).install()
        self._deadline_ms = self._iteration.next_deadline_ms()
        if self.discovery is not None:
            self.discovery.on_start(self)
        self._network.on_start(self)
        self.checks.on_start(self)
        self._note(f"restart {self.member_id}")
        self._listener.on_life(self.member_id, "started")
        self.busy_us = self.free_us = self.local_us
        self._scheduler.at(self.busy_us, self._on_disk_done, self.incarnation)

    def crash(self, *, power: bool, how: str = "") -> None:
        """End the process between two iterations; with `power`, also lose unsynced sectors."""
        if self.server is not None:
            self._die(power=power, how=how)

    def _die(self, *, power: bool, how: str) -> None:
        if self.server is not None and self.server.replica.is_mid_entry:
            self._reach("crash_mid_entry")
        self.checks.on_exit(self, power=power)
        self.server = None
        self.crash_trigger.steps = 0
        if power:
            self.disk.cut_power(self.draws)
        else:
            self.disk.kill()
        verb = f"crash {self.member_id}{' power' if power else ''}{' ' if how else ''}{how}"
        self._note(verb)
        self._listener.on_life(self.member_id, "stopped" if how == "stopped" else "killed")
        self._reset()
        self._outside.on_death(self)

    def _upgrade(self) -> None:
        """Stop a node whose version is too old for the log, and restart it upgraded."""
        self._reach("upgraded_at_need")
        self.level = NEWEST.number
        self._die(power=False, how="too old")
        self._scheduler.after(UPGRADE_US, self._on_upgraded)

    def _on_upgraded(self) -> None:
        if self.server is None and self.can_start:
            self.start()

    def lose_disk(self) -> None:
        """Replace the disk with an empty one, and end the process if it is running."""
        self.is_wiped = True
        self.crash(power=False, how="wiped")
        self.mount(make_empty_disk(self.member_id))
        self.shadow = Shadow(self._committed_log.terms_to)

    def _on_storage_error(self, error: StorageError) -> None:
        """End the process after an injected disk error, as in production; re-raise other errors."""
        if isinstance(error, OutdatedDataError):
            self.fail(error)
            return
        if isinstance(error, _ReadError):
            self._die(power=False, how="read error")
            return
        is_damage = isinstance(error, CorruptLogError | UnusableStateError)
        if is_damage and self._outside.rollbacks.on_refused(self):
            self._die(power=False, how="refused")
            return
        if isinstance(error, ForeignDataError) and self.is_wiped:
            self._note(f"refused {self.member_id}  # its disk is empty")
            return  # it is never started again
        if not self.crash_trigger.error or is_damage or isinstance(error, ForeignDataError):
            raise error
        self.crash_trigger.error = False
        self._die(power=False, how="disk error")

    def fail(self, error: Exception) -> None:
        """End the process as one that exits with 65 to 78; Violation if it has no reason to."""
        self.checks.on_stopped(self, error)
        self._outside.rollbacks.on_stopped(self)
        is_changed = isinstance(error, ChangedResultError | ConfigError | LevelError)
        self.has_failed = self.plan.restores or is_changed  # elsewhere it gets its real disk back
        self._die(power=False, how="changed result" if is_changed else "outdated")

    def _before_read(self) -> None:
        """Fail some reads of entries that have left the window, and crash in others."""
        if not self.read_faults or not self._read_draws.chance(self.read_faults):
            return
        if self._read_draws.chance(0.7):
            raise _ReadError("cannot read the log", why="Input/output error")
        self._reach("crash_in_fetch")
        self.crash_trigger.power = self._read_draws.chance(0.5)
        raise Stopped

    def _on_disk_step(self, step: str, path: Path) -> None:
        crash_trigger = self.crash_trigger
        if crash_trigger.steps and (
            not crash_trigger.at_sync or (step == "sync" and self.shadow.pending)
        ):
            crash_trigger.count_step(at_disk=path)
        if step != "sync":
            self.local_us += 5
            return
        plan, random = self.plan, self.draws.random
        cost_us = int(plan.sync_us * (0.5 + random())) + self.next_sync_us
        self.next_sync_us = 0
        if plan.slow_sync and random() < plan.slow_sync:
            cost_us += int(random() * plan.slow_sync_us)
        self.local_us += min(cost_us, MAX_STEP_US)

    def pause(self) -> None:
        """Stop the process as SIGSTOP does."""
        self.paused = self.was_paused = True
        self._listener.on_life(self.member_id, "paused")

    def resume(self) -> None:
        """Resume a paused process, which finds its deadlines passed and its inbox full."""
        if not self.paused:
            return
        self.paused = False
        self._listener.on_life(self.member_id, "resumed")
        if self._held:
            # The I/O thread was paused too and needs a moment to read the sockets. Until then the
            # process acts on its old state.
            delay_us = self.draws.below(MAX_READ_US)
            self._scheduler.after(delay_us, self._on_held, self.incarnation)
        now_us = self._scheduler.now_us
        if 0 <= self.wake_us < now_us:
            self.overshoot_us += now_us - self.wake_us
        self.maybe_iteration()

    # Input

    def on_message(self, message: Message, origin: Origin | None) -> None:
        """Receive a peer's message that passed the header filter."""
        if origin is not None:
            self.origins.on_arrival(message, origin)
        if self.paused and self.plan.pauses_io:
            self._held.append(message)
        else:
            self._enqueue(message)
            self.maybe_iteration()

    def _enqueue(self, message: Message) -> None:
        if type(message) is InstallSnapshot:
            self.bulk.inbox.append(message)
        elif len(self.peers.inbox) < INBOX_LIMIT:
            self.peers.inbox.append(message)

    def _on_held(self, incarnation: int) -> None:
        if incarnation == self.incarnation and self.server is not None and not self.paused:
            held, self._held = self._held, []
            for message in held:
                self._enqueue(message)
            self.maybe_iteration()

    def on_requests(self, client: bytes, requests: list[Request]) -> None:
        """Receive a frame from a client, or from a node that forwards requests."""
        is_mid_entry = self.server is not None and self.server.replica.is_mid_entry
        if is_mid_entry and any(request.consistency != Consistency.WRITE for request in requests):
            self._reach("read_mid_entry")
        self.clients.requests.append(RequestBatch(client, requests))
        self.maybe_iteration()

    def on_forwarded(self, batch: ForwardBatch) -> None:
        """Receive the replies to forwarded requests, or the loss of their connection."""
        self.clients.forwarded.append(batch)
        self.maybe_iteration()

    def on_down(self, peer: MemberId, incarnation: int) -> None:
        """Receive a hint, true or false, that a peer refuses connections."""
        round_trip_ms = 2 * self.plan.far_us // 1000  # as the lanes measure it
        self.peers.dead.append(PeerDown(peer, incarnation, round_trip_ms))
        self.maybe_iteration()

    def maybe_iteration(self) -> None:
        """Run an iteration unless the process is paused or busy. Its effects come later."""
        if self.server is None or self.paused:
            return
        now_us = self._scheduler.now_us
        if self.free_us <= now_us:
            self.iterate()
        elif self.busy_us <= now_us:
            self._schedule_iteration()

    def _schedule_iteration(self) -> None:
        """Schedule an iteration for pending input as soon as the last iteration has finished."""
        if self._iteration_due_us != self.free_us:
            self._iteration_due_us = self.free_us
            self._scheduler.at(self.free_us, self._on_free, (self.incarnation, self.free_us))

    def _on_free(self, due: tuple[int, int]) -> None:
        if due == (self.incarnation, self.free_us):  # otherwise an iteration has run since
            self.maybe_iteration()

    def _on_wake(self, incarnation: int) -> None:
        """Run an iteration if the next deadline has passed."""
        now_us = self._scheduler.now_us
        if incarnation != self.incarnation or self.server is None or now_us != self.wake_us:
            return
        if self.paused or self.busy_us > now_us:
            return  # an iteration runs when the pause or the sync ends
        if self.free_us > now_us:
            self._schedule_iteration()
            return
        if self.clock.local_ms(now_us) < self._deadline_ms:
            self._schedule_wake()
            return
        self._scheduler.events += 1
        self.iterate()

    def _on_disk_done(self, incarnation: int) -> None:
        """Continue after disk I/O: iterate if there is work, or schedule the next deadline."""
        if incarnation != self.incarnation or self.server is None or self.paused:
            return
        self._scheduler.events += 1
        is_due = self.clock.local_ms(self.busy_us) >= self._deadline_ms
        if is_due or self._more or self._has_input():
            self.maybe_iteration()
        else:
            self._schedule_wake()

    def _has_input(self) -> bool:
        peers, clients = self.peers, self.clients
        return bool(
            peers.inbox
            or clients.requests
            or self.bulk.inbox
            or clients.forwarded
            or peers.dead
            or self._stops_asked
        )

    # An iteration

    def iterate(self) -> None:
        """Run one production iteration at the simulated time, or finish one that stalled."""
        assert self.server is not None
        scheduler = self._scheduler
        if self._long_entries is not None and not self._long_entries.lets_iteration_run(self):
            return
        if not self._stalled_inbox:
            self._begin_iteration()
            if self.next_stall_us and self.peers.inbox:
                self._stall()
                return
        began_us = self.local_us
        self.overshoot_us = 0  # a pause during a stall is part of this iteration's length
        try:
            more = self._more = self._run_iteration(began_us)
        except ProcessEnded:
            return
        except CallAbandoned:
            self._reach("stopped_in_long_entry")
            self._die(power=False, how="stopped")
            return
        except Stopped:
            self._reach("crash_in_flush")
            self._die(power=self.crash_trigger.power, how="in flush")
            return
        except StorageError as error:
            self._on_storage_error(error)
            return
        except MissedDeployError as error:
            self.checks.on_stopped(self, error)
            self._die(power=False, how="missed a deploy")
            return
        except (ChangedResultError, ConfigError, LevelError) as error:
            self.fail(error)
            return
        except (AssertionError, ContradictedError, DivergedError) as error:
            if isinstance(error, Violation) or not self.plan.restores:
                raise
            self.fail(error)
            return
        self.last_iteration_us = self.local_us - max(began_us, self._resumed_us)
        self.free_us = self.local_us + self._iteration_us
        if self.is_mid_call:
            self.wait_for_inner_iteration()
        elif self.last_iteration_us or self._resumed_us > began_us:
            self.busy_us = self.free_us
            scheduler.at(self.busy_us, self._on_disk_done, self.incarnation)
        elif more or self.peers.inbox or self.bulk.inbox:
            self._schedule_iteration()
        self.checks.on_iteration(self)
        if self._iteration.has_stopped:
            self._die(power=False, how="stopped")
            return
        if self.server.replica.level.number > self.level:
            self._upgrade()
            return
        self._deadline_ms = self._iteration.next_deadline_ms()  # an earlier order waits for it
        self._schedule_wake()

    @property
    def inner_iteration_us(self) -> int:
        """The interval between two inner iterations."""
        return self._iteration.inner_iteration_ms * 1000

    def inner_iteration_port(self) -> InnerIterationPort | None:
        """Return what lets this node's entries take long, in a world that has such entries."""
        if self._long_entries is None:
            return None
        run_iteration = partial(self._spend_long_entry, self._long_entries)
        return InnerIterationPort(run_iteration, clock_ns=lambda: self.local_us * 1000)

    def _spend_long_entry(self, long_entries: LongEntries) -> None:
        was_quick, before_us = self._was_quick, self._scheduler.now_us
        long_entries.spend(self)
        self._was_quick = was_quick
        if self._scheduler.now_us > before_us:
            self.local_us = self._resumed_us = self._scheduler.now_us

    def wait_for_inner_iteration(self) -> None:
        """Let the running entry work until it offers the next iteration."""
        assert self.server is not None
        assert self._long_entries is not None
        pause_us = self._long_entries.pause_us(self)
        self.last_iteration_us = max(0, pause_us - self.inner_iteration_us)
        self.busy_us = self.local_us  # so that faults and operators strike in the pause
        self.free_us = self.local_us + pause_us + self._iteration_us
        self._schedule_iteration()

    def _begin_iteration(self) -> None:
        """Do what precedes the first receive: the stall guard, operators, quick or full."""
        iteration, plan = self._iteration, self.plan
        self.local_us = self._scheduler.now_us
        self._clock_reads = 0
        late_ms = (self.last_iteration_us + self.overshoot_us) // 1000
        if iteration.notice_stall(late_ms) and late_ms > plan.settings.election_min_ms:
            self.was_stalled = True
        while self._stops_asked:
            self._stops_asked -= 1
            iteration.stop()
        self._was_quick = self._may_be_quick()
        self._had_requests = bool(self.clients.requests)

    def _stall(self) -> None:
        """Keep the process busy. `local_us` stays at the start of the iteration."""
        length_us, self.next_stall_us = self.next_stall_us, 0
        self._note(f"stall {self.member_id} {length_us}us  # before it receives")
        self._stalled_inbox = len(self.peers.inbox)
        self.busy_us = self.free_us = self.local_us + length_us
        self._scheduler.at(self.busy_us, self._on_disk_done, self.incarnation)

    def _before_receive(self) -> None:
        """Let the clock of a stalled iteration catch up with the world."""
        if self._stalled_inbox:
            if min(len(self.peers.inbox), self.plan.inbox_frames) > self._stalled_inbox:
                self._reach("quick_turn_stalled" if self._was_quick else "full_turn_stalled")
            self._stalled_inbox = 0
            self.local_us = self._scheduler.now_us

    def _run_iteration(self, began_us: int) -> bool:
        iteration = self._iteration
        if self._was_quick:
            self._run_quick_iteration()
            return False
        if self.discovery is not None:
            self.discovery.on_iteration(self)
        more = iteration.run() or self.is_mid_call
        if iteration.has_stopped and self.server is not None and self.server.user_code is not None:
            deque(self.server.user_code.save_at_stop(self.now_ms()), maxlen=0)
        if self.server is not None and self.server.replica.level.number >= WITH_ESCAPED_BATCHES:
            self.storage.allow_format_2()
        if self._marker is not None:
            (self._marker.finish if iteration.has_stopped else self._marker.on_iteration)()
        if self._to_prepare and not more and self.local_us == began_us:
            self._to_prepare = self.storage.prepare(PREPARE_BYTES)
        if more:
            self._reach("apply_slice")
        else:
            iteration.allow_quick_iterations(self.now_ms(), until_ms=FAR_MS)
        if self.peers.inbox:
            self._reach("busy_inbox")
        return more

    def _may_be_quick(self) -> bool:
        """Return whether only messages, requests or heartbeats wait, and nothing else is due."""
        peers, clients = self.peers, self.clients
        return (
            self.now_ms() < self._iteration.quick_until_ms
            and not self.is_mid_call
            and bool(peers.inbox or clients.requests or self.now_ms() >= self._deadline_ms)
            and not (peers.dead or clients.forwarded or self.bulk.inbox)
            and not (self.full_share and self._iteration_draws.chance(self.full_share))
        )

    def _run_quick_iteration(self) -> None:
        self._reach("quick_turn" if self.peers.inbox or self._had_requests else "quick_heartbeat")
        self._iteration.run_quickly(
            self.now_ms(), has_messages=bool(self.peers.inbox), has_requests=self._had_requests
        )
        now_ms = self.clock.local_ms(self._scheduler.now_us)  # after a stall, before any sync
        check_skipped_passes(self, now_ms=now_ms, wake_ms=self._iteration.next_deadline_ms())

    def _schedule_wake(self) -> None:
        """Schedule a wake-up at the next deadline; `_on_wake` reschedules it if that has moved."""
        deadline_ms = self._deadline_ms
        if deadline_ms >= FAR_MS:
            return
        scheduler = self._scheduler
        now_us, when_us = scheduler.now_us, self.clock.true_us(deadline_ms)
        when_us = when_us if when_us > self.free_us else self.free_us  # faster than max()
        when_us = when_us if when_us > now_us else now_us
        if self.wake_us <= now_us or when_us < self.wake_us:
            self.wake_us = when_us if when_us > now_us else now_us + 1
            scheduler.at(self.wake_us, self._on_wake, self.incarnation)

    def stop(self) -> None:
        """Request a graceful stop; a second call cuts it short."""
        if self.server is not None:
            if self.is_stopping:
                self._reach("stop_hurried")
            self._note(f"stop {self.member_id}")
            self.is_stopping = True
            self._stops_asked += 1
            self.maybe_iteration()

    # Called by the server and its iterations

    def now_ms(self) -> int:
        """Return what the node's clock shows at this point of its iteration."""
        return self.clock.local_ms(self.local_us)

    def send(self, messages: Sequence[Message]) -> None:
        """Implement `Peers.send`: check the invariants, then send the messages."""
        if self.crash_trigger.steps and not self.crash_trigger.at_sync:
            self.crash_trigger.count_step()
        self.checks.on_send(self, messages)
        self._network.send(self, messages, self.local_us)

    def _forward(self, leader: MemberId, requests: list[Request]) -> bool:
        return self._outside.forward(self, leader, requests)

    def _answer(self, client: bytes, replies: list[Reply]) -> None:
        self.replies_sent += len(replies)
        for reply in replies:
            if reply.code == _BUSY:
                self._reach("busy_refusal")
            elif reply.code == _UNAVAILABLE and reply.body.endswith(b"took its place"):
                self._reach("replaced_proposal")
            elif reply.code == _NOT_LEADER and reply.body == b"the node is stopping":
                self._reach("refused_by_stopping")
            elif reply.code == _UNSUPPORTED:
                self._reach("refused_by_level")
        self._outside.answer(self, client, replies)

    def on_ready(self, ready: Ready) -> None:
        """Trace and check a Ready before it is handled."""
        if self.outdated is not None and ready.must_persist:
            self.on_takes_part(hears_peer=False)
        self._trace.ready(self._scheduler.now_us, self.member_id, ready)
        self.checks.on_ready(self, ready)

    def on_takes_part(self, *, hears_peer: bool) -> None:
        """Raise: a process on an outdated disk must not take part in Raft."""
        self._outside.rollbacks.on_takes_part(self, hears_peer=hears_peer)

    def on_notice(self, notice: Notice) -> None:
        """Pass a notice from the core to the listener and the checks."""
        self._listener.on_notice(self.member_id, notice)  # first: a check may end the run
        self.checks.on_notice(self, notice)

    def clock_ns(self) -> int:
        """Return the process's time; after the first call in an iteration, some time has passed."""
        self._clock_reads += 1
        if self._clock_reads > 1 and self._apply_us:
            self.local_us += self.draws.below(self._apply_us)
        if self._step_us and self.server is not None and self.server.replica.is_mid_entry:
            self.local_us += self.draws.below(self._step_us)
        return self.local_us * 1000

    def report(self, event: str, /, **fields: object) -> None:
        """Implement `Report`: count marks for telemetry events."""
        if event == "storage.tail_repaired":
            self._reach("wal_torn")
        elif event == "storage.segment_rotated":
            self._reach("segment_rotated")
            self._to_prepare = self.plan.prepares
        elif event in _MARKS:
            self._reach(_MARKS[event])
        else:
            self.checks.on_report(self, event)
        assert event != "apply.failed" or self.plan.machine, (
            fields
        )  # `UserMachineChecks` reports it
