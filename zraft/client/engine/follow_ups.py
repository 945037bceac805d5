"""Follow-ups: the client asks a node about late requests, before it would send copies of them.

    in work    a query that waits only for the node's time. Its timer starts again
    waiting    it needs other nodes. A copy may go to another node, but not to this one
    neither    the node has lost it or its reply, or has forwarded it. A copy may go there too

Until a node has answered, it is taken to hold all that it was sent on its present connection.
A follow-up also names the reads that the client has abandoned, so that the node does not run them.
"""

from collections.abc import Callable, Iterator
from itertools import chain

from zraft.client.engine.nodes import SILENCE_MS
from zraft.client.engine.pending import Node, Pending, State
from zraft.client.engine.timers import NEVER_MS
from zraft.errors import DecodeError
from zraft.protocol.client import Consistency, Reply, Request
from zraft.protocol.entries import pack
from zraft.protocol.follow_ups import FollowUp, HeldRequests, decode_held
from zraft.transport.pacing import LARGE_BYTES

LATE_MS = SILENCE_MS // 2  # from a request to its follow-up, and from that to the next
LOOK_MS = 100  # at least, between two searches for late requests
MAX_ABANDONED = 20_000  # in one follow-up, so that it fits a frame
MAX_UNANSWERED = 16  # of one node, that are remembered


class FollowUps:
    """Sends follow-ups, and records their answers in the nodes and the requests."""

    def __init__(self, new_id: Callable[[], int]) -> None:
        self.abandoned: dict[Node, list[int]] = {}
        """The wire ids that the nodes have not been told of yet."""
        self.next_ms = NEVER_MS
        """When to call `take_due` next, unless further requests are sent."""
        self._new_id = new_id
        self._look_ms = 0

    def abandon(self, node: Node, wire_id: int) -> None:
        """Note that no caller waits for an attempt of a read any more."""
        self.abandoned.setdefault(node, []).append(wire_id)

    def take_abandoned(self) -> Iterator[tuple[int, list[Request]]]:
        """Yield the frames that tell the nodes of abandoned reads."""
        abandoned, self.abandoned = self.abandoned, {}
        for node, wire_ids in abandoned.items():
            if node.state is State.UP:
                yield self._frame(node, FollowUp(wire_ids[:MAX_ABANDONED], wants_answer=False))

    def take_due(self, nodes: list[Node], now_ms: int) -> Iterator[tuple[int, list[Request]]]:
        """Yield a follow-up for each node that has late requests."""
        if now_ms < self._look_ms:
            is_awaited = any(node.urgent or node.earlier for node in nodes)
            self.next_ms = self._look_ms if is_awaited else NEVER_MS
            return
        self._look_ms = now_ms + LOOK_MS
        self.next_ms = NEVER_MS
        for node in nodes:
            due_ms = _due_ms(node)
            if due_ms <= now_ms:
                node.followed_up_ms = now_ms
                yield self._frame(node, FollowUp([], wants_answer=True))
                due_ms = now_ms + LATE_MS
            self.next_ms = min(self.next_ms, max(due_ms, self._look_ms))

    def _frame(self, node: Node, follow_up: FollowUp) -> tuple[int, list[Request]]:
        question_id = self._new_id()
        if follow_up.wants_answer:
            node.follow_ups.append(question_id)
            del node.follow_ups[:-MAX_UNANSWERED]
        question = question_id, 0, 0, 0, SILENCE_MS, Consistency.QUESTION, 0, pack(follow_up)
        return node.key, [Request(*question)]


def on_follow_up_answer(node: Node, reply: Reply, now_ms: int) -> bool:
    """Take a reply if it answers a follow-up; return whether it does."""
    if reply.request_id not in node.follow_ups:
        return False
    del node.follow_ups[: node.follow_ups.index(reply.request_id) + 1]
    try:
        held = decode_held(reply.body)
    except DecodeError:  # a refusal, which tells nothing
        held = HeldRequests()
    node.listed_below = reply.request_id
    node.held = {*held.in_work, *held.waiting}
    for wire_id in held.in_work:
        pending = node.in_flight.get(wire_id) or node.earlier.get(wire_id)
        if pending is not None:
            pending.timed_from_ms = node.waiting_since_ms = now_ms
            node.silent = False
    return True


def _due_ms(node: Node) -> int:
    """Return when to ask a node. Attempts are in the order of sending, so the first one decides."""
    if node.state is not State.UP or not (node.urgent or node.earlier):
        return NEVER_MS
    first = next(
        filter(_may_be_copied, chain(node.earlier.values(), node.in_flight.values())), None
    )
    if first is None:
        return NEVER_MS
    # A node that hangs would otherwise find a pile of questions when it wakes.
    pause_ms = LATE_MS << len(node.follow_ups[1:4])
    sent_ms = 0 if first.node is not node else first.sent_ms
    return max(max(sent_ms, node.progress_ms) + LATE_MS, node.followed_up_ms + pause_ms)


def _may_be_copied(pending: Pending) -> bool:
    return pending.repeatable and not pending.wait_ms and len(pending.body) < LARGE_BYTES
