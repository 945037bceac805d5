"""Builds a simulated node from the production parts, wired as in a real process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, cast

from zraft.config import Machine
from zraft.core.model import MemberId, Recovered
from zraft.events.spec import EventReporter
from zraft.machine.base import StateMachine
from zraft.machine.kv.store import KV
from zraft.machine.load import load_machine, make_machine
from zraft.machine.object_settings import load_objects
from zraft.machine.objects.machine import ObjectMachine
from zraft.node.end_mark import EndMarker
from zraft.node.server import assembly
from zraft.node.server.environment import Environment
from zraft.node.server.iteration import Iteration
from zraft.node.server.members.rollbacks import DataLossGuard
from zraft.node.server.server import Server
from zraft.node.server.user_code.ports import UserCodePorts
from zraft.node.server.user_code.verification.verifier import VerificationPorts
from zraft.protocol.entries import EntryCodec
from zraft.protocol.voters import process_id
from zraft.storage.base import Identity, LoadWindow
from zraft.storage.directory import next_incarnation, vouch_for_mark
from zraft.storage.mark import EndMarkFile
from zraft.storage.settled import VerifiedDigestFile
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.state_directories import StateDirectories
from zraft.storage.wal import Wal
from zraft.storage.watermarks import WatermarkFile
from zraft.testing.sim.env.code import till
from zraft.testing.sim.env.core import ObservedRaft
from zraft.testing.sim.env.long_entries import Chores
from zraft.testing.sim.env.state_files import RealFiles
from zraft.testing.sim.env.storage import (
    CLUSTER_ID,
    SimStorage,
    member_directory,
    snapshot_directory,
)
from zraft.testing.sim.env.worker import SimWorker
from zraft.testing.sim.features import TILL

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode

WALL_START_NS = 946_684_800 * 10**9  # each run begins on 1 January 2000
WITH_GUARD = 6  # the level of the first version that keeps watermarks
WITH_NAMED_PROCESS = 6  # earlier voters name none, and ignore link faults: gateways must notice


def count_boot(node: SimNode) -> EndMarkFile:
    """Count a start on the node's disk, and return its mark. Raises what a real start raises.

    This is for worlds with restored disks. Elsewhere a member's disk is always its real one, so
    counting its starts in memory is the same.
    """
    directory, identity = member_directory(node.member_id), Identity(CLUSTER_ID, node.member_id)
    node.boot = next_incarnation(directory, files=node.disk)
    return EndMarkFile(directory, identity, node.boot, files=node.disk)


def make_marker(node: SimNode, mark: EndMarkFile, wal: Wal, store: SnapshotStore) -> EndMarker:
    """Return the `EndMarker` of a loaded log. The second start changes the mark to format 2."""
    vouch = partial(vouch_for_mark, member_directory(node.member_id), node.boot, files=node.disk)
    marker = EndMarker(mark, wal, store, vouch=vouch, report=node.report, now_ms=node.now_ms)
    if node.boot > 1:
        marker.allow_format_2()
    return marker


def open_disk(
    node: SimNode, report: EventReporter, mark: EndMarkFile | None = None
) -> tuple[SimStorage, SnapshotStore]:
    """Return the log and the snapshots on a node's disk; nothing is read yet."""
    me, segment_bytes = node.member_id, node.plan.segment_bytes
    identity = Identity(CLUSTER_ID, me)
    store = SnapshotStore(snapshot_directory(me), identity, files=node.disk, report=report)
    window_bytes, shadow = node.plan.settings.window_bytes, node.outdated or node.shadow
    window = None if window_bytes is None else LoadWindow(window_bytes, EntryCodec())
    return SimStorage(me, node.disk, shadow, segment_bytes, report, window=window, mark=mark), store


def make_core(node: SimNode, recovered: Recovered) -> ObservedRaft:
    """Return the core for a node's new process."""
    now_ms = node.clock.local_ms(node.local_us)
    last_ran_ms = node.raft.state.now_ms if hasattr(node, "raft") else 0
    settings, earlier_promise_ms = node.settings.on_start(now_ms, last_ran_ms)
    raft = ObservedRaft(
        node.member_id,
        recovered,
        settings=settings._replace(level=node.level),
        codec=EntryCodec(),
        random=node.draws,
        now_ms=now_ms,
        incarnation=node.boot,
        earlier_promise_ms=earlier_promise_ms,
    )
    raft.node = node
    return raft


def make_server(
    node: SimNode,
    raft: ObservedRaft,
    storage: SimStorage,
    store: SnapshotStore,
    user_changes: Sequence[tuple[int, bytes]],
) -> Server:
    """Return the node's `Server`, which reports its events to the simulated node."""
    this_process = process_id(node.boot, node.process_draws.getrandbits(32))
    is_named = node.level >= WITH_NAMED_PROCESS or not node.plan.gateways
    machine, objects = _load_classes(node)
    env = Environment(
        raft=raft,
        storage=storage,
        store=store,
        peers=node.peers,
        bulk=node.bulk,
        replies=node.clients,
        forwards=node.clients,
        report=node.report,
        on_notice=node.on_notice,
        clock_ns=node.clock_ns,
        wall_time_ns=lambda: WALL_START_NS + node.local_us * 1000,  # so each node has its own
        limits=node.plan.limits,
        guard=_make_guard(node, raft, this_process),
        reader=storage,
        user_changes=user_changes,
        process_id=this_process if is_named else 0,
        links=node.link_faults if is_named else None,
    )
    ports = None
    if objects or type(machine) is not KV:
        ports = UserCodePorts(
            directories=state_directories(node, [machine, *objects]),
            verification=_open_record(node),
            inner_iterations=node.inner_iteration_port(),
            worker=_make_worker(node, machine, objects),
        )
    server = assembly.make_server(env, machine, objects, ports)
    if node.disk.real is not None:
        node.disk.real.runners = server.replica.durables
    return server


def _make_worker(node: SimNode, machine: StateMachine, objects: list[type]) -> SimWorker | None:
    if not node.plan.has_worker:
        return None
    kind = objects[0] if objects else cast("ObjectMachine", machine).kind
    return SimWorker(kind, node.worker_draws, node.now_ms)


def _load_classes(node: SimNode) -> tuple[StateMachine, list[type]]:
    """Return the state machine of a new process, and the classes beside it."""
    plan, code = node.plan, node.code
    if plan.long_entries and not plan.edits:
        return KV(), [Chores]
    if not plan.edits:
        machine = load_machine(plan.machine) if plan.machine else KV()
        return machine, load_objects(Machine(objects=plan.objects))
    kind = till(code.fee, is_versioned=code.is_versioned, is_durable=plan.edits_database)
    return (KV(), [kind]) if plan.objects else (make_machine(kind, TILL), [])


def _open_record(node: SimNode) -> VerificationPorts:
    identity = Identity(CLUSTER_ID, node.member_id)
    file = VerifiedDigestFile(member_directory(node.member_id), identity, files=node.disk)
    return VerificationPorts(node.code.build, file, node.boot, str)


def state_directories(node: SimNode, machines: list[object]) -> StateDirectories | None:
    """Return real directories, if one of these machines or classes is durable."""
    if not any(hasattr(one, "_zraft_durable") for one in machines):
        return None
    real = node.disk.real = node.disk.real or RealFiles()
    return StateDirectories(real.root, Identity(CLUSTER_ID, node.member_id))


def _make_guard(node: SimNode, raft: ObservedRaft, this_process: int) -> DataLossGuard | None:
    """Return the guard against lost data, in worlds that have it; older versions have none."""
    if not node.plan.guarded or node.level < WITH_GUARD:
        return None
    guard = _Guard(
        raft.state,
        WatermarkFile(member_directory(node.member_id), files=node.disk),
        node.peers,
        process_id=this_process,
        report=node.report,
        name_of=str,
    )
    guard.level_of = node.level_of
    return guard


class _Guard(DataLossGuard):
    """Knows that simulated older versions send `LatencyProbe` messages, which real ones do not."""

    level_of: Callable[[MemberId], int]

    def expect_answer(self, peer: MemberId) -> None:
        if self.level_of(peer) >= WITH_GUARD:
            super().expect_answer(peer)


def make_iteration(node: SimNode, server: Server) -> Iteration:
    """Return the `Iteration` that drives the server, as in production."""
    plan = node.plan
    return Iteration(
        server,
        peers=node.peers,
        bulk=node.bulk,
        clients=node.clients,
        now_ms=node.now_ms,
        heartbeat_ms=plan.settings.heartbeat_ms,
        stall_grace=plan.stall_grace,
        inbox_frames=plan.inbox_frames,
    )
