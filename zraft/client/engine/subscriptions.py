"""Long subscriptions in the client core: the keep-alives that prolong them (ADR 13).

A node ends a subscription after two seconds, unless a keep-alive names it. One keep-alive names all
long subscriptions of its connection, and its reply *renews* them: each is then as good as one that
was just made at the node's current revision. It has a new deadline, and can move to another node.

Keep-alives are never retried. If they fail, subscriptions end at their deadlines, and their
callers subscribe again.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from zraft.client.engine.nodes import WATCH_MS
from zraft.client.engine.pending import FinishedRequest, Node, Pending, State, Subscription
from zraft.client.engine.timers import NEVER_MS
from zraft.errors import DecodeError
from zraft.machine.kv.commands import Watch, decode_query, encode_watch
from zraft.machine.kv.results import decode_changes_result
from zraft.protocol.client import Code, Consistency, Flag, KeepAlive, KeptAlive, Reply, Request
from zraft.protocol.entries import pack
from zraft.protocol.wire import decode_kept_alive

TICK_MS = 900
"""Every other tick sends keep-alives, and those between only where the subscriptions changed."""
KEEP_ALIVE_WAIT_MS = 200  # so that the node's regular confirmation serves it
MIN_TIMEOUT_MS = 1000  # a subscription with less could time out between two keep-alives
MAX_NAMED = 100_000  # subscriptions in a keep-alive, which must fit a frame
MAX_UNANSWERED = 4  # keep-alives of a connection whose replies would still count

_FLAGS = int(Flag.WAIT | Flag.KEEP_ALIVE)


class _Sent(NamedTuple):
    """A keep-alive in flight. Only a regular one reports progress to programs."""

    named: list[int]
    is_regular: bool


@dataclass(slots=True)
class _Connection:
    """The keep-alives to one node."""

    named: list[int] = field(default_factory=list)  # by the latest one
    unanswered: dict[int, _Sent] = field(default_factory=dict)  # by wire id, the oldest first
    is_refused: bool = False


class KeepAlives:
    """Makes the keep-alives of all connections, and applies their replies."""

    def __init__(self, new_id: Callable[[], int]) -> None:
        self.next_ms = NEVER_MS
        """When `take_due` has the next tick."""
        self._new_id = new_id
        self._is_regular = False  # of the next tick
        self._connections: dict[Node, _Connection] = {}

    def start(self, now_ms: int) -> None:
        """Note that a long subscription was sent."""
        if self.next_ms == NEVER_MS:
            self.next_ms, self._is_regular = now_ms + TICK_MS, False

    def forget(self, node: Node) -> None:
        """Note that a node's connection is gone."""
        self._connections.pop(node, None)

    def take_due(self, nodes: Iterable[Node], now_ms: int) -> Iterator[tuple[int, list[Request]]]:
        """Yield the frames to send now, with the keys of their nodes."""
        if now_ms < self.next_ms:
            return
        is_regular, self._is_regular = self._is_regular, not self._is_regular
        self.next_ms = NEVER_MS
        for node in nodes:
            connection = self._connections.setdefault(node, _Connection())
            if node.state is not State.UP or connection.is_refused:
                continue
            named = _to_prolong(node, now_ms)
            if named:
                self.next_ms = now_ms + TICK_MS
            if named != connection.named or (named and is_regular):
                yield node.key, [self._keep_alive(connection, _Sent(named, is_regular))]

    def _keep_alive(self, connection: _Connection, sent: _Sent) -> Request:
        wire_id, unanswered = self._new_id(), connection.unanswered
        connection.named, unanswered[wire_id] = sent.named, sent
        if len(unanswered) > MAX_UNANSWERED:
            del unanswered[next(iter(unanswered))]
        body = pack(KeepAlive(sent.named))
        return Request(wire_id, 0, 0, 0, KEEP_ALIVE_WAIT_MS, Consistency.LINEARIZABLE, _FLAGS, body)

    def on_reply(self, node: Node, reply: Reply, now_ms: int) -> list[Pending] | None:
        """Renew the subscriptions that a reply confirms; None if it is not to a keep-alive.

        Returns the subscriptions that cannot go on, because one of their messages was lost.
        """
        connection = self._connections.get(node)
        if connection is None or reply.request_id not in connection.unanswered:
            return None
        sent = connection.unanswered.pop(reply.request_id)
        if reply.code != Code.OK:
            connection.is_refused = reply.code == Code.INVALID
            return []
        try:
            kept = decode_kept_alive(reply.body)
            through = decode_changes_result(kept.progress).through
        except DecodeError:
            return []
        progress = FinishedRequest(reply.request_id, reply._replace(body=kept.progress), node.name)
        behind, broken = frozenset(kept.behind), []
        for pending in filter(None, map(node.in_flight.get, sent.named)):
            subscription = pending.subscription
            assert subscription is not None, "only subscriptions are named"
            if _has_all_parts(kept, pending.wire_id, subscription):
                subscription.note_progress(progress, through, report=sent.is_regular)
            elif pending.wire_id not in behind:
                broken.append(pending)
                continue
            _renew(pending, subscription, now_ms)
        return broken


def _to_prolong(node: Node, now_ms: int) -> list[int]:
    """Return the wire ids of a node's subscriptions that are to outlast the next tick."""
    until_ms = now_ms + 2 * TICK_MS
    return [
        wire_id
        for wire_id, pending in node.in_flight.items()
        if pending.subscription is not None and pending.subscription.ends_ms >= until_ms
    ][:MAX_NAMED]


def _has_all_parts(kept: KeptAlive, wire_id: int, subscription: Subscription) -> bool:
    """Return whether progress holds for a subscription. A node drops what a full socket refuses."""
    return kept.current.get(wire_id) == subscription.received


def _renew(pending: Pending, subscription: Subscription, now_ms: int) -> None:
    pending.submitted_ms = pending.sent_ms = now_ms
    pending.wait_ends_ms = now_ms + WATCH_MS
    deadline_ms = min(pending.wait_ends_ms, subscription.ends_ms) + subscription.timeout_ms
    pending.deadline_ms = max(pending.deadline_ms, deadline_ms)
    pending.refusal, pending.refusals, pending.stalls = None, 0, 0
    pending.overdue, pending.overdue_at = 0, ()


def resume(pending: Pending, subscription: Subscription) -> None:
    """Prepare a subscription for another attempt, which starts after its latest progress."""
    if subscription.progress is not None:
        watch, _ = decode_query(pending.body)
        assert isinstance(watch, Watch), "a node has accepted it"
        if subscription.through > watch.after:
            pending.body = encode_watch(watch._replace(after=subscription.through, extra=0))
    subscription.received = 0
