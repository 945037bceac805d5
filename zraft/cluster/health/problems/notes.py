"""What there is to say about one node, in a few words."""

from __future__ import annotations

from zraft.cluster.health.conditions import backlog_text
from zraft.cluster.health.failures import lost_file_text
from zraft.cluster.health.objects import long_entry_text
from zraft.cluster.health.problems.consensus import OUTDATED, is_outdated
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.stuck import stuck_ms, stuck_text
from zraft.protocol.node import NodeStatus


def node_note(name: str, facts: Facts, slowness: str = "") -> str:
    """Return a node's cell of the column NOTE. `slowness` is added if it has a process."""
    status, row = facts.statuses[name], facts.rows[name]
    if status is None:
        note = facts.why_silent(name)
    else:
        note = _progress_note(status, facts.leader) or row.start_warning
    if note and (status or row.state in {"running", "starting"}):
        note += slowness
    if not note and row.state == "unknown" and row.is_asked:
        note = "its supervisor does not answer; the node does"
    return "; ".join(filter(None, [note, "disk full" if row.disk_is_full else ""]))


def _progress_note(status: NodeStatus, leader: NodeStatus | None) -> str:
    if is_outdated(status, leader):
        return OUTDATED.format(status.name)
    if status.lost_file:
        return f"{lost_file_text(status)}; see zraft doctor"
    if text := long_entry_text(status):
        return text
    if elapsed_ms := stuck_ms(status, leader):
        return stuck_text(elapsed_ms)
    return f"catching up: {behind}" if (behind := backlog_text(status)) else ""
