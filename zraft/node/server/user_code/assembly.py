"""Makes a server for the user's code: the kernel's parts, and those of this package."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from zraft.machine.base import Ctx, StateMachine
from zraft.machine.failures import SuspectRefusal, is_suspect
from zraft.machine.holds import Rollout
from zraft.machine.kv.store import KV
from zraft.machine.limits import query_timer
from zraft.machine.replica import Replica
from zraft.node.server.applying import Applier, report_apply_error
from zraft.node.server.environment import Environment
from zraft.node.server.hooks import RequestHooks
from zraft.node.server.members.digests import DigestChecker
from zraft.node.server.pending import Pending
from zraft.node.server.requests.audit import ChangeAudit
from zraft.node.server.routing import RequestRouter
from zraft.node.server.server import Server
from zraft.node.server.snapshots.transfers import SnapshotSender
from zraft.node.server.user_code.busy_followers import BusyFollowers
from zraft.node.server.user_code.class_queries import ClassQueries, watch_loops
from zraft.node.server.user_code.class_versions import ClassUpgrader
from zraft.node.server.user_code.code_ahead import CodeAhead
from zraft.node.server.user_code.early_renewals import EarlyRenewals
from zraft.node.server.user_code.forced_compaction import ForcedCompaction
from zraft.node.server.user_code.gate import RequestGate
from zraft.node.server.user_code.holds import Holds
from zraft.node.server.user_code.inner_iterations import InnerIterations
from zraft.node.server.user_code.iteration_hooks import UserCode
from zraft.node.server.user_code.long_calls import LongCalls
from zraft.node.server.user_code.long_reads import LongReads
from zraft.node.server.user_code.ports import UserCodePorts
from zraft.node.server.user_code.query_queue import QueryQueue
from zraft.node.server.user_code.snapshots import SettledSnapshotter
from zraft.node.server.user_code.verification.verifier import ResultVerifier

if TYPE_CHECKING:  # these import SQLite, and a node without a database starts faster without it
    from zraft.node.server.user_code.databases.long_queries import LongQueries
    from zraft.node.server.user_code.databases.scans import TableScans


def make_server_with_user_code(
    env: Environment, machine: StateMachine, objects: Sequence[type], ports: UserCodePorts
) -> Server:
    """Do what `zraft.node.server.assembly.make_server` does, for the user's machine or classes."""
    raft, st, report, limits = env.raft, env.raft.state, env.report, env.limits

    # The state, and what keeps its results from changing
    sender = SnapshotSender(raft, env.store, env.bulk, report, limits.snapshots)
    replica, verifier = _make_replica(env, machine, objects, ports, sender)
    scans = _make_scans(env, replica, ports, verifier.is_settled)
    digests = DigestChecker(
        st.me,
        replica.history,
        report,
        interval=limits.digest_interval,
        on_diverged=verifier.on_diverged,
    )
    versions = ClassUpgrader(raft, replica, report, verifier.has_replayed)
    code_ahead = CodeAhead(raft, versions, verifier)
    verifier.reports.needed_versions = code_ahead.needed_versions
    with verifier.naming_changes():
        snapshots = _restore(env, replica, sender, ports, verifier, scans)
    compaction = ForcedCompaction(raft, replica, snapshots)
    holds = Holds(raft, replica, versions, compaction, report, verifier)

    # Requests
    calls = LongCalls(raft, replica, ports.inner_iterations, env.clock_ns)
    class_queries = ClassQueries(replica, calls)
    long_queries = _make_long_queries(
        env, replica, ports, class_queries, snapshots, verifier.is_settled
    )
    add_long_query = (long_queries or class_queries).add
    deferring_env = env._replace(replies=verifier.replies)
    pending = Pending(deferring_env, replica, add_long_query)
    hooks = RequestHooks(
        RequestGate(raft, replica, versions, holds, pending, verifier, code_ahead),
        QueryQueue(replica, pending.outcomes, env.clock_ns, limits),
        LongReads(replica, pending, add_long_query),
    )
    routing = RequestRouter(deferring_env, replica, versions, pending, hooks)

    # Entries
    call_entry = None if ports.inner_iterations is None else calls.call
    applier = Applier(raft, replica, pending.results, snapshots, env.clock_ns, verifier, call_entry)
    busy_followers = BusyFollowers(st, pending.proposals, limits.max_uncommitted_bytes)
    early_renewals = None
    if objects and isinstance(machine, KV):
        early_renewals = EarlyRenewals(st, replica, machine, pending, env.replies)
    inner_iterations = InnerIterations(
        replica,
        calls,
        applier,
        report,
        verifier=verifier,
        early_renewals=early_renewals,
        busy_followers=busy_followers,
    )

    verifier.start()
    compaction.after_start(verifier)
    user_code = UserCode(
        replica=replica,
        routing=routing,
        applier=applier,
        clock_ns=env.clock_ns,
        verifier=verifier,
        snapshots=snapshots,
        versions=versions,
        holds=holds,
        code_ahead=code_ahead,
        query_queue=hooks.query_queue,
        class_queries=class_queries,
        inner_iterations=inner_iterations,
        busy_followers=busy_followers,
        early_renewals=early_renewals,
        scans=scans,
        long_queries=long_queries,
    )
    server = Server(
        env,
        replica,
        routing=routing,
        applier=applier,
        snapshots=snapshots,
        digests=digests,
        levels=versions,
        user_code=user_code,
    )
    if ports.inner_iterations is not None and query_timer.is_enabled:
        watch_loops(server)
    return server


def _make_replica(
    env: Environment,
    machine: StateMachine,
    objects: Sequence[type],
    ports: UserCodePorts,
    sender: SnapshotSender,
) -> tuple[Replica, ResultVerifier]:
    """Make the replica and its verifier, which must hear of a failure before any reply."""

    def on_error(ctx: Ctx, error: BaseException) -> None:
        if not isinstance(error, SuspectRefusal):
            report_apply_error(env.report, replica, ctx, error)
        if is_suspect(error):
            verifier.on_suspect(ctx.index)

    def on_release(rollout: Rollout | None) -> None:
        verifier.processes.check_release(rollout)

    replica = Replica(
        machine,
        on_error,
        objects,
        ports.directories,
        wall_time_ns=env.wall_time_ns,
        cluster_time_ms=env.cluster_time_ms,
        observer=ChangeAudit(env.raft.state, env.report),
        on_release=on_release,
    )
    verifier = ResultVerifier(
        env, replica, ports.verification, awaiting_snapshot=lambda: sender.waiting
    )
    return replica, verifier


def _restore(
    env: Environment,
    replica: Replica,
    sender: SnapshotSender,
    ports: UserCodePorts,
    verifier: ResultVerifier,
    scans: TableScans | None,
) -> SettledSnapshotter:
    if replica.durables is None:
        return SettledSnapshotter(env, replica, sender, verifier, ports.run_check)
    from zraft.node.server.user_code.databases.checkpoints import Checkpointer

    return Checkpointer(env, replica, sender, verifier, scans=scans, spare_bytes=ports.spare_bytes)


def _make_scans(
    env: Environment, replica: Replica, ports: UserCodePorts, is_settled: Callable[[], bool]
) -> TableScans | None:
    if replica.durables is None or not replica.durables.databases:
        return None
    from zraft.node.server.user_code.databases.scans import TableScans

    return TableScans(env, replica, ports.scanner, is_settled)


def _make_long_queries(
    env: Environment,
    replica: Replica,
    ports: UserCodePorts,
    in_node: ClassQueries,
    snapshots: SettledSnapshotter,
    is_settled: Callable[[], bool],
) -> LongQueries | None:
    if ports.worker is None:
        return None
    from zraft.node.server.user_code.databases.long_queries import LongQueries

    return LongQueries(
        env.raft.state,
        replica,
        ports.worker,
        env.report,
        in_node=in_node,
        is_settled=is_settled,
        between_runs=snapshots.on_settled,
    )
