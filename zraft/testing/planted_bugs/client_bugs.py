"""Planted bugs in a client. `zraft.testing.planted_bugs.catalog` names them.

Those in its retries (ADR 37) and connections break no safety. Each of those in client-confirmed
reads breaks one rule of ADR 18.
"""

from zraft.client.engine.core import ClientCore
from zraft.client.engine.nodes import SILENCE_MS
from zraft.client.engine.pending import Inquiry, Node, Pending
from zraft.client.engine.read_confirmation import ReadConfirmation, Verdict
from zraft.client.engine.timers import reply_due_ms
from zraft.core.model import Configuration
from zraft.core.state import RaftState
from zraft.node.server.reads.client_confirmed import ClientConfirmedReads
from zraft.node.server.requests.tracing import RequestTrace
from zraft.protocol.client import Request

_expire = ClientCore._expire
_begin = ReadConfirmation.begin
_decide = ReadConfirmation.decide
_answer = ClientConfirmedReads._answer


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


def decide_by_any_answer(self: ReadConfirmation, now_ms: int) -> list[Verdict]:
    """Take every answer of a confirming voter for a yes, whatever term it names."""
    for inquiry in self.holding:
        if inquiry.followers and not inquiry.awaited:
            _, reply, _ = inquiry.held[0]
            inquiry.proven = reply.member_id, reply.term
    return _decide(self, now_ms)


def join_an_open_inquiry(self: ReadConfirmation, node: Node, now_ms: int) -> Inquiry:
    """Save a question if an earlier one is still on its way."""
    for inquiry in self._open.values():
        if inquiry.flags:
            inquiry.frames = ()
            return inquiry
    return _begin(self, node, now_ms)


def stable_at_once(st: RaftState) -> Configuration | None:
    """Count the new voters alone as soon as a change has begun."""
    if st.leadership is None or st.commit_index < st.leadership.noop_index:
        return None
    return st.configuration._replace(index=st.configurations.at(st.commit_index).index)


def answer_for_any_voters(
    self: ClientConfirmedReads,
    client: bytes,
    requests: list[Request],
    configuration: Configuration,
    trace: RequestTrace | None,
) -> list[Request]:
    """Answer without checking which voters the client will count."""
    named = configuration._replace(index=requests[0].sequence)
    return _answer(self, client, requests, named, trace)
