"""Makes the parts of a server, and connects them. Each gets what it depends on when it is made."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from zraft.machine.base import StateMachine
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica
from zraft.node.server.applying import Applier, report_apply_error
from zraft.node.server.environment import Environment
from zraft.node.server.hooks import IterationHooks
from zraft.node.server.members.digests import DigestChecker
from zraft.node.server.members.levels import LevelUpgrader
from zraft.node.server.pending import Pending
from zraft.node.server.requests.audit import ChangeAudit
from zraft.node.server.routing import RequestRouter
from zraft.node.server.server import Server
from zraft.node.server.snapshots.snapshotter import Snapshotter
from zraft.node.server.snapshots.transfers import SnapshotSender

if TYPE_CHECKING:
    from zraft.node.server.user_code.ports import UserCodePorts


def make_server(
    env: Environment,
    machine: StateMachine,
    objects: Sequence[type] = (),
    ports: UserCodePorts | None = None,
) -> Server:
    """Return a server whose state is that of the core's snapshot.

    Args:
        objects: the classes beside the store.
        ports: needed only for those, or for a machine of the user's.

    Raises:
        CorruptLogError: the snapshot is damaged (exit 65).
        StorageError: a disk operation failed (exit 74).
        MachineError: the state machine refused the snapshot (exit 70).
    """
    if type(machine) is KV and not objects:
        return _make_kernel(env, machine)
    from zraft.node.server.user_code.assembly import make_server_with_user_code

    assert ports is not None, "the results of the user's code have to settle"
    return make_server_with_user_code(env, machine, objects, ports)


def _make_kernel(env: Environment, store: KV) -> Server:
    raft, report = env.raft, env.report
    replica: Replica = Replica(
        store,
        lambda ctx, error: report_apply_error(report, replica, ctx, error),
        wall_time_ns=env.wall_time_ns,
        cluster_time_ms=env.cluster_time_ms,
        observer=ChangeAudit(raft.state, report),
    )
    digests = DigestChecker(
        raft.state.me, replica.history, report, interval=env.limits.digest_interval
    )
    levels = LevelUpgrader(raft, replica, report)
    sender = SnapshotSender(raft, env.store, env.bulk, report, env.limits.snapshots)
    snapshots = Snapshotter(env, replica, sender)
    pending = Pending(env, replica)

    def adopt_hold() -> IterationHooks:
        from zraft.node.server.user_code.stray_hold import StrayHold

        return StrayHold(raft, replica, levels, snapshots, report)

    return Server(
        env,
        replica,
        routing=RequestRouter(env, replica, levels, pending),
        applier=Applier(raft, replica, pending.results, snapshots, env.clock_ns),
        snapshots=snapshots,
        digests=digests,
        levels=levels,
        adopt_hold=adopt_hold,
    )
