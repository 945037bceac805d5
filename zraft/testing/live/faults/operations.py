"""Random administrative operations: membership changes, leadership transfers and snapshots.

They run as nemeses, concurrently with real faults. So a refusal or a timeout is normal, and that
operation is not counted.
"""

import contextlib

from zraft import clock
from zraft.cluster.health.conditions import leadership
from zraft.errors import ZraftError
from zraft.protocol.node import Accepted, TakeSnapshot
from zraft.testing.live.faults.target import ASK_MS, InjectedFault, TargetCluster

CHANGE_MS = 4_000
LASTS_MS = (500, 2_500)


class MembershipNemesis:
    """Demotes a voter for a while, or adds a node and removes it again."""

    def __init__(self) -> None:
        self._added: dict[int, str] = {}  # added nodes, by start time

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Start one change through the log; return None if it was refused or took too long."""
        for_ms, began_ns = target.rng.randint(*LASTS_MS), clock.monotonic_ns()
        adds = target.rng.random() < 0.5
        try:
            left = [name for name in target.cluster.reload().names if name not in target.names]
            if left:  # an addition that was interrupted, or a removal that was not possible
                target.cluster.remove_node(left[0], purge=True, timeout_ms=CHANGE_MS)
                return InjectedFault(
                    "membership", left[:1], f"remove {left[0]}", began_ns, clock.now_ms()
                )
            if adds:
                added = target.cluster.add_node(wait=False, timeout_ms=CHANGE_MS)
                self._added[began_ns] = name = added.name
                what = f"add {name}, remove it after {for_ms}ms"
            else:
                name = target.rng.choice(target.names)
                target.cluster.demote(name, timeout_ms=CHANGE_MS)
                what = f"demote {name} for {for_ms}ms"
        except ZraftError:
            return None
        return InjectedFault("membership", [name], what, began_ns, clock.now_ms() + for_ms)

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Revert the change. A failure is ignored, because the cluster works either way."""
        name = self._added.pop(strike.began_ns, None)
        with contextlib.suppress(ZraftError):
            if name is not None:
                target.cluster.remove_node(name, purge=True, timeout_ms=CHANGE_MS)
            elif strike.what.startswith("demote"):
                target.cluster.promote(strike.nodes[0], wait=False, timeout_ms=CHANGE_MS)


class TransferNemesis:
    """Transfers leadership to another voter."""

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Transfer leadership; return None if there is no leader or the transfer was aborted."""
        began_ns = clock.monotonic_ns()
        try:
            change = target.cluster.transfer_leadership(timeout_ms=CHANGE_MS)
        except ZraftError:
            return None
        what = f"leadership to {change.leader}"
        nodes = [] if change.leader is None else [change.leader]
        return InjectedFault("transfer", nodes, what, began_ns, clock.now_ms())

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Do nothing: a transfer needs no undo."""


class SnapshotNemesis:
    """Requests a snapshot from a node, half of the time from the leader."""

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Request a snapshot; return None if the node is unreachable or has no new entries."""
        began_ns = clock.monotonic_ns()
        seen = leadership(target.cluster.statuses(timeout_ms=ASK_MS))
        leader = None if seen is None else seen.leader
        rng = target.victim_rng
        name = leader if leader is not None and rng.random() < 0.5 else rng.choice(target.names)
        try:
            reply = target.cluster.ask(name, TakeSnapshot(), timeout_ms=ASK_MS)
        except ZraftError:
            return None
        if not isinstance(reply, Accepted):
            return None
        what = f"snapshot of {name} at {reply.index}"
        return InjectedFault("snapshot", [name], what, began_ns, clock.now_ms())

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Do nothing: a snapshot needs no undo."""
