"""The cluster under test, as the nemeses use it."""

import contextlib
import random
from dataclasses import dataclass

from zraft.cluster.control import Cluster
from zraft.cluster.health.conditions import leadership
from zraft.errors import NotFound
from zraft.protocol.supervisor import NodeRow

ASK_MS = 300
GRACE_MS = 3_000  # a fault heals itself this long after it should have been undone
OWNER = "check"


@dataclass(slots=True)
class InjectedFault:
    """A fault in force. `hits` is how often it had an effect, or None if that cannot be counted."""

    kind: str
    nodes: list[str]
    what: str
    began_ns: int
    until_ms: int  # CLOCK_BOOTTIME
    hits: int | None = None


def is_up(row: NodeRow) -> bool:
    """Return whether a node runs, and its etcd gateway too if it has one. That starts later."""
    return row.state == "running" and (row.etcd is None or row.etcd.state == "running")


class TargetCluster:
    """The cluster, its node names and the run's random generator; chooses the victims of faults."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.cluster = cluster
        self.rng = rng
        self.victim_rng = rng
        """For the draws whose number depends on the cluster's state. A plan keeps them apart."""
        self.names = cluster.file.names

    def leader(self) -> str | None:
        """Return the node that a majority follows now."""
        seen = leadership(self.cluster.statuses(timeout_ms=ASK_MS))
        return None if seen is None else seen.leader

    def victim(self) -> str | None:
        """Return a node to break, half of the time the leader; None if enough are broken.

        Usually a majority stays intact, so that requests can still succeed. One time in eight,
        there is no limit.
        """
        rows = self.cluster.table()
        running = [name for name in self.names if name in rows and is_up(rows[name])]
        rng = self.victim_rng
        limit = len(self.names) if rng.random() < 0.125 else (len(self.names) - 1) // 2
        if not running or len(self.names) - len(running) >= limit:
            return None
        leader = self.leader()
        if leader in running and rng.random() < 0.5:
            return leader
        return rng.choice(running)


class HeldFaults:
    """The base of nemeses whose faults the supervisor holds until they are healed."""

    def __init__(self) -> None:
        self.ids: dict[int, str] = {}  # of the faults in force, by start time

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Heal the fault, and record how often it had an effect."""
        with contextlib.suppress(NotFound):  # it took longer than the grace, and healed by itself
            healed = target.cluster.faults.heal(self.ids.pop(strike.began_ns))
            strike.hits = sum(fault.hits for fault in healed)
