"""Tells a slow transfer from an overdue request.

A client repeats a request that has had no reply for a second. On a slow link, that would only start
a large transfer again. So over tcp, the second restarts while

    a reply is arriving        the kernel has received more of it
    requests are leaving       some had to wait in the kernel, and the node has taken more
    writes are replicated      they are large, and the node still says that it has a leader; this
                               counts only for as long as their size can explain

The same progress extends a default timeout. None of it is a result: only a reply ends a request.

A long pipeline of small requests is a large transfer too, also over ipc. It advances while the node
answers them in order. A reply that overtakes an older request says nothing about that one.
"""

from collections import deque
from collections.abc import Callable, Iterator

from zraft.client.engine.attempts import REQUEST_OVERHEAD_BYTES
from zraft.client.engine.nodes import SILENCE_MS, WATCH_MS
from zraft.client.engine.pending import Node, Pending
from zraft.protocol.client import Consistency, Reply, Request
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.transport.pacing import LARGE_BYTES, transfer_ms
from zraft.transport.traffic import FLOW_BYTES, Traffic

IDLE_MS = 5_000  # the default timeout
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
        """Note the progress of nodes whose replies are late; yield questions for them."""
        if now_ms < self.due_ms:
            return
        for node in nodes:
            if not node.in_flight or now_ms < _first_look_ms(node):
                continue
            self.due_ms = now_ms + LOOK_MS
            before, now = node.traffic, self._traffic_of(node.key)
            has_replied, node.has_replied, node.traffic = node.has_replied, False, now
            if before and now and _has_flowed(before, now, has_replied=has_replied):
                _on_progress(node, now_ms)
            elif now_ms < _replicated_by_ms(node) and not (now and now.unsent_bytes):
                self._questions.append(self._new_id())
                question = self._questions[-1], 0, 0, 0, SILENCE_MS, Consistency.QUESTION, 0, b""
                yield node.key, [Request(*question)]

    def next_look_ms(self, nodes: list[Node]) -> int | None:
        """Return when `look` has something to do; None if no reply is awaited."""
        looks = [_first_look_ms(node) for node in nodes if node.in_flight]
        return max(self.due_ms, min(looks)) if looks else None

    def on_answer(self, node: Node, reply: Reply, now_ms: int) -> bool:
        """Take a reply if it answers a question; return whether it does."""
        if reply.request_id not in self._questions:
            return False
        if reply.leader and now_ms < _replicated_by_ms(node):
            _on_progress(node, now_ms)
        return True


def note_slow_reply(node: Node, answered: Pending, reply: Reply, now_ms: int) -> None:
    """Count a result as progress if it is the next one of a long pipeline."""
    oldest = _oldest(node)
    if oldest is not None and answered.sent_ms <= oldest.sent_ms:
        each_bytes = len(oldest.body) + len(reply.body) + REQUEST_OVERHEAD_BYTES  # a sample
        if node.urgent * each_bytes >= LARGE_BYTES:
            node.progress_ms = now_ms


def _oldest(node: Node) -> Pending | None:
    """Return the first request in flight that is no watch request."""
    return next(one for one in node.in_flight.values() if not one.wait_ms) if node.urgent else None


def _first_look_ms(node: Node) -> int:
    oldest = _oldest(node)
    if oldest is not None:
        return oldest.sent_ms + LOOK_MS
    return next(iter(node.in_flight.values())).sent_ms + WATCH_MS + LOOK_MS


def _has_flowed(before: Traffic, now: Traffic, *, has_replied: bool) -> bool:
    """The kernel of a paused node takes requests too, so those that left at once prove nothing."""
    if not has_replied and now.received_bytes - before.received_bytes >= FLOW_BYTES:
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
    node.waiting_since_ms = node.progress_ms = now_ms
    for pending in node.in_flight.values():
        if pending.idle_ms:
            until_ms = min(now_ms, pending.submitted_ms + MAX_EXTENSION_MS) + pending.idle_ms
            pending.deadline_ms = max(pending.deadline_ms, until_ms)
