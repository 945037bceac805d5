"""Tells a slow transfer over tcp from a silent node.

A client leaves a node that sends no reply for a second, and sends its requests elsewhere. On a slow
link, that would only start a large transfer again. So the second restarts while

    a reply is arriving        the kernel has received more of it
    requests are leaving       some had to wait in the kernel, and the node has taken more
    writes are replicated      they are large, and the node still says that it has a leader; this
                               counts only for as long as their size can explain

The same progress extends a default timeout. None of it is a result: only a reply ends a request.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator

from zraft.client.engine.nodes import SILENCE_MS, silence_ms
from zraft.client.engine.pending import Node
from zraft.protocol.client import Consistency, Reply, Request
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.transport.pacing import LARGE_BYTES, transfer_ms
from zraft.transport.traffic import FLOW_BYTES, Traffic

LOOK_MS = SILENCE_MS // 4
MAX_EXTENSION_MS = transfer_ms(MAX_FRAME_BYTES)
MAX_QUESTIONS = 64  # that are remembered


class Transfers:
    """Looks at the nodes whose replies are late. `traffic_of` takes the key of a node."""

    def __init__(
        self, traffic_of: Callable[[int], Traffic | None], new_id: Callable[[], int]
    ) -> None:
        self.due_ms = 0
        """When to call `look` next."""
        self._traffic_of = traffic_of
        self._new_id = new_id
        self._questions: deque[int] = deque(maxlen=MAX_QUESTIONS)

    def look(self, nodes: list[Node], now_ms: int) -> Iterator[tuple[int, list[Request]]]:
        """Note the progress of nodes that will soon be silent; yield questions for them."""
        if now_ms < self.due_ms:
            return
        for node in nodes:
            if not node.in_flight or node.silent or now_ms < _first_look_ms(node):
                continue
            self.due_ms = now_ms + LOOK_MS
            before, now = node.traffic, self._traffic_of(node.key)
            node.traffic = now
            if before is not None and now is not None and _has_flowed(before, now):
                _on_progress(node, now_ms)
            elif now_ms < _replicated_by_ms(node) and not (now and now.unsent_bytes):
                self._questions.append(self._new_id())
                question = self._questions[-1], 0, 0, 0, SILENCE_MS, Consistency.QUESTION, 0, b""
                yield node.key, [Request(*question)]

    def next_look_ms(self, nodes: list[Node]) -> int | None:
        """Return when `look` has something to do; None if no reply is awaited."""
        looks = [_first_look_ms(node) for node in nodes if node.in_flight and not node.silent]
        return max(self.due_ms, min(looks)) if looks else None

    def on_answer(self, node: Node, reply: Reply, now_ms: int) -> bool:
        """Take a reply if it answers a question; return whether it does.

        Even a node that is too old to know questions names its leader when it refuses one.
        """
        if reply.request_id not in self._questions:
            return False
        if reply.leader and now_ms < _replicated_by_ms(node):
            _on_progress(node, now_ms)
        return True


def _first_look_ms(node: Node) -> int:
    return silence_ms(node) - SILENCE_MS + LOOK_MS


def _has_flowed(before: Traffic, now: Traffic) -> bool:
    """The kernel of a paused node takes requests too, so those that left at once prove nothing."""
    if now.received_bytes - before.received_bytes >= FLOW_BYTES:
        return True
    return before.unsent_bytes > 0 and now.acked_bytes - before.acked_bytes >= FLOW_BYTES


def _replicated_by_ms(node: Node) -> int:
    """Return until when the size of a node's writes can explain its silence; 0 if it cannot."""
    writes = [pending for pending in node.in_flight.values() if pending.is_write]
    size_bytes = sum(len(write.body) for write in writes)
    if size_bytes < LARGE_BYTES:
        return 0
    return min(write.sent_ms for write in writes) + transfer_ms(size_bytes)


def _on_progress(node: Node, now_ms: int) -> None:
    node.waiting_since_ms = now_ms
    for pending in node.in_flight.values():
        if pending.idle_ms:
            until_ms = min(now_ms, pending.submitted_ms + MAX_EXTENSION_MS) + pending.idle_ms
            pending.deadline_ms = max(pending.deadline_ms, until_ms)
