"""Checks of a member that is catching up, for `node add`, its siblings and `cluster join`."""

from zraft.advice import suggest
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import may_recover, settled_index
from zraft.cluster.health.failures import has_failed, why_not_serving
from zraft.errors import Unavailable
from zraft.protocol.node import NodeStatus
from zraft.transport.deadlines import Deadline


def check_alive(cluster: ClusterView, name: str, deadline: Deadline) -> None:
    """Raise Unavailable if a node has failed, and its supervisor will not start it again."""
    row = cluster.table().get(name)
    if row is not None and has_failed(row) and not may_recover(row, deadline.left_ms):
        raise Unavailable(
            f"{name} has joined, but stopped before it had caught up",
            why=why_not_serving(row),
            try_=suggest("logs tail", name),
        )


def not_settled(name: str, status: NodeStatus | None, goal: int) -> NotYet | None:
    """Return why a member of a cluster with classes cannot confirm results yet; None if it can.

    The leader sees only what a member has stored. A user's code may still reject it.
    """
    if status is None:
        return NotYet(f"{name} does not answer")
    if settled_index(status) < goal:
        return NotYet(f"{name} has not applied and compared its entries yet")
    return None
