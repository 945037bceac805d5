"""Checks that a quick iteration leaves nothing behind that a client or a peer waits for."""

from zraft.core.state import FAR_MS
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.env.node import SimNode


def check_skipped_passes(node: SimNode, *, now_ms: int, wake_ms: int) -> None:
    """Run the passes that a quick iteration may have skipped; they must find nothing.

    `now_ms` is the time of that iteration, not of its end: after a sync, a pass could find a watch
    that has timed out since. `wake_ms` is when the node will run its next iteration at the latest.
    """
    server = node.server
    assert server is not None
    if wake_ms <= now_ms:
        return  # that iteration follows at once
    name, routing = node.member_id, server.routing
    if server.next_deadline_ms() < wake_ms:
        raise Violation(f"{name}: a quick turn sleeps through a deadline")
    node.raft.check_idle()
    is_awaited = node.raft.state.leadership or routing.waiting or routing.outcomes.watches
    may_wait = not is_awaited and wake_ms <= server.steady.apply_ms < FAR_MS
    may_wait |= server.user_code is not None and not server.user_code.is_settled()  # for votes
    if server.applied_index < node.raft.commit_index and not may_wait:
        raise Violation(f"{name}: a quick turn left committed entries unapplied")
    replies = node.replies_sent
    routing.reads.answer_due(now_ms)
    if routing.outcomes.watches:
        routing.watches.answer(now_ms, lambda: 0)
    node.clients.flush_replies()
    if node.replies_sent != replies:
        raise Violation(f"{name}: a quick turn left a read or a watch unanswered")
