"""Log lines for nodes that are not real processes, so that the dashboard can show them."""

from typing import Any

from zraft.cluster.logs.merge import Line
from zraft.core.model import MemberId
from zraft.core.state import RaftState

SUPERVISOR = "supervisor"


def name_of(member_id: MemberId) -> str:
    """Return a member's node name."""
    return f"n{member_id}"


def state_fields(st: RaftState) -> dict[str, object]:
    """Return the fields that each line of a node has."""
    return {
        "role": st.role.value,
        "term": st.term,
        "own_term": st.term,
        "leader": st.leader_id,
        "commit": st.commit_index,
        "applied": st.applied_index,
        "last": st.log.last_index,
    }


def log_line(position: int, at_ns: int, node: str, event: str, fields: dict[str, Any]) -> Line:
    """Return a line as if it had been read from a node's log."""
    line = {"node": node, "event": event, **fields}
    return Line(node, 0, 0, (position, 0), at_ns, "", False, b"", line)
