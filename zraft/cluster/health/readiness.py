"""Whether one node can serve, by what it says itself. Each reason is also a problem."""

from __future__ import annotations

from zraft.cluster.health.conditions import backlog, lacks_restored_state
from zraft.cluster.health.objects import long_entry_text
from zraft.cluster.health.quorum import is_in_contact
from zraft.cluster.health.stuck import stuck_ms, stuck_text
from zraft.protocol.node import NodeStatus


def node_trouble(status: NodeStatus | None, leader: NodeStatus | None = None) -> str:
    """Return why a node can't serve yet; empty if it can."""
    if status is None:
        return "does not answer"
    if text := long_entry_text(status):
        return text
    if status.leader is None:
        return "knows no leader"
    if not is_in_contact(status):
        return "hears no majority" if status.role == "leader" else "does not hear its leader"
    if elapsed_ms := stuck_ms(status, leader):
        return stuck_text(elapsed_ms)
    if lacks_restored_state(status):
        return "has a snapshot to load"
    return f"{behind} entries behind" if (behind := backlog(status)) else ""
