"""Planted bugs in a client's retries (ADR 37) and connections. None breaks safety.

`zraft.testing.planted_bugs.catalog` names them.
"""

from zraft.client.engine.core import ClientCore
from zraft.client.engine.nodes import SILENCE_MS
from zraft.client.engine.pending import Node, Pending
from zraft.client.engine.timers import reply_due_ms

_expire = ClientCore._expire


def forget_attempt(self: Node, pending: Pending) -> None:
    """Give an overdue attempt up, so that its result counts as late."""
    pending.unsure = pending.is_write
    self.take(pending.wire_id)


def due_after_a_second(pending: Pending, _node: Node) -> int:
    """Wait no longer for a later attempt than for the first."""
    return pending.sent_ms + pending.wait_ms + SILENCE_MS


def due_when_silent(pending: Pending, node: Node) -> int:
    """Stay with a node for as long as it answers anything."""
    return max(reply_due_ms(pending, node), node.waiting_since_ms + SILENCE_MS)


def expire_and_strand(self: ClientCore, pending: Pending, now_ms: int) -> None:
    """Stop the timers at a node that one call's timeout has marked as silent."""
    node = pending.node
    _expire(self, pending, now_ms)
    if node is not None and node.silent:
        for other in node.in_flight.values():
            other.sent_ms = other.deadline_ms


# Dead connections

_on_replaced = ClientCore.on_replaced


def leave_subscriptions(self: ClientCore, key: int, now_ms: int) -> list[Pending]:
    """Replace a connection, and let its subscriptions wait on the old one."""
    node = self.nodes[key]
    left = [pending for pending in node.in_flight.values() if pending.subscription is not None]
    for pending in left:
        node.take(pending.wire_id)
    return _on_replaced(self, key, now_ms)
