"""Whether a member is stuck: it lacks entries, and has taken none for too long. Pure functions.

Such a member answers heartbeats, so it passes every check of contact, but it helps no write to
commit. The nodes measure the time (`zraft.node.admin.stuck`).
"""

from zraft.protocol.node import NodeStatus

TIMEOUTS = 10
MIN_MS = 10_000


def stuck_ms(status: NodeStatus, leader: NodeStatus | None) -> int:
    """Return how long a node has been stuck, by its own view or its leader's; 0 if it is not."""
    views = [_beyond_limit(status, status.stuck_ms)]
    if leader is not None and leader.term == status.term:
        views += [_beyond_limit(leader, p.stuck_ms) for p in leader.peers if p.name == status.name]
    return max(views)


def stuck_peers(leader: NodeStatus) -> set[str]:
    """Return the peers that are stuck in a leader's view."""
    return {peer.name for peer in leader.peers if _beyond_limit(leader, peer.stuck_ms)}


def _beyond_limit(observer: NodeStatus, elapsed_ms: int | None) -> int:
    limit_ms = max(MIN_MS, TIMEOUTS * observer.election_max_ms)
    return 0 if elapsed_ms is None or elapsed_ms < limit_ms else elapsed_ms


def stuck_text(elapsed_ms: int) -> str:
    """Return the words for a stuck node."""
    return f"stuck: lacks entries, and has taken none for {elapsed_ms // 1000} s"
