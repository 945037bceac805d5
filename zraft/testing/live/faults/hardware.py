"""Faults of disks, power and clocks for a check run."""

from collections.abc import Callable

from zraft import clock
from zraft.cluster.faults.faults import NodeOptions
from zraft.cluster.faults.views import FaultView
from zraft.faults.node_faults import describe
from zraft.testing.live.faults.target import (
    GRACE_MS,
    OWNER,
    HeldFaults,
    InjectedFault,
    TargetCluster,
    is_up,
)

Maker = Callable[[TargetCluster, str, NodeOptions], FaultView]
"""Injects a fault on the node with this name, and returns it."""

CHANCE_OF_ALL = 0.25  # that a power cut hits every node: only then can a missing sync lose data


class NodeNemesis(HeldFaults):
    """Breaks the disk or the clocks of one node, and heals them after their time."""

    def __init__(self, kind: str, make: Maker) -> None:
        super().__init__()
        self._kind = kind
        self._make = make

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Inject the fault on one running node."""
        name = target.victim()
        if name is None:
            return None
        for_ms, began_ns = target.rng.randint(600, 2_500), clock.monotonic_ns()
        options = NodeOptions(seed=_seed(target), for_ms=for_ms + GRACE_MS, owner=OWNER)
        fault = self._make(target, name, options)
        self.ids[began_ns] = fault.id
        return InjectedFault(
            kind=self._kind,
            nodes=[name],
            what=f"{describe(fault)} for {for_ms}ms",
            began_ns=began_ns,
            until_ms=clock.now_ms() + for_ms,
            hits=0,
        )


def break_disk(target: TargetCluster, name: str, options: NodeOptions) -> FaultView:
    """Make a disk slow, half of the time; otherwise full, or failing."""
    faults, rng = target.cluster.faults, target.rng
    match rng.choice(("slow", "slow", "full", "error")):
        case "slow":
            delay_ms = rng.choice((20, 100, 400))
            return faults.disk_slow(name, delay_ms, jitter_ms=delay_ms // 2, **options)
        case "full":
            return faults.disk_full(name, **options)
        case _:
            is_sync = rng.random() < 0.5
            rate = rng.choice((0.1, 1.0))
            return faults.disk_error(name, on="sync" if is_sync else "write", rate=rate, **options)


def break_clock(target: TargetCluster, name: str, options: NodeOptions) -> FaultView:
    """Change the rate of a node's clocks, or make them jump."""
    faults, rng = target.cluster.faults, target.rng
    if rng.random() < 0.5:
        return faults.clock(name, rate=rng.choice((0.2, 0.7, 1.5, 5.0)), **options)
    return faults.clock(name, jump_ms=rng.choice((-3_600_000, 200, 2_000, 10_000)), **options)


class PowerNemesis:
    """Cuts the power of one node or of all; the supervisor starts them again."""

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Track writes for a moment, and cut."""
        if target.rng.random() < CHANCE_OF_ALL:
            rows = target.cluster.table()
            names = [name for name in target.names if name in rows and is_up(rows[name])]
        else:
            names = [*filter(None, [target.victim()])]
        if not names:
            return None
        for_ms = target.rng.randint(50, 800)
        results = target.cluster.power_cut(names, seed=_seed(target), for_ms=for_ms, owner=OWNER)
        losses = {one.name: one.power_loss for one in results if one.power_loss is not None}
        if not losses:
            return None
        lost_bytes = sum(loss.lost_bytes for loss in losses.values())
        return InjectedFault(
            kind="power",
            nodes=[*losses],
            what=f"power cut {','.join(losses)} for {for_ms}ms, {lost_bytes} bytes lost",
            began_ns=min(one.mono_ns for one in results if one.mono_ns is not None),
            until_ms=clock.now_ms() + for_ms,
        )

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Do nothing: the supervisor restarts the nodes."""


def _seed(target: TargetCluster) -> int:
    return target.rng.randrange(1, 1 << 31)
