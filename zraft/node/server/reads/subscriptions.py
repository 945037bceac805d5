"""Subscriptions on a node: their numbered replies, and the keep-alives that prolong them.

A subscription is a watch that stays registered after a reply (ADR 13). It ends after a few
replies, so that they cannot pile up for a client that does not read, or at its deadline. But it
outlives its deadline while the latest keep-alive of its connection names it. So the subscriptions
that a client has cancelled end with its next keep-alive, and those of a client that has gone end
`KEPT_MS` after its last one.
"""

from dataclasses import dataclass, field

from zraft.node.server.requests.tickets import Ticket
from zraft.protocol.client import KEPT_MS, Part

MAX_PARTS = 16  # replies per subscription
MAX_PARTS_BYTES = 1 << 20  # of replies per subscription; the last one may exceed it


@dataclass(slots=True)
class _Sent:
    """What has been sent to a subscription so far."""

    parts: int = 0
    size_bytes: int = 0


@dataclass(slots=True)
class _Connection:
    """The subscriptions of one client, by request id."""

    tickets: dict[int, Ticket] = field(default_factory=dict)
    named: frozenset[int] = frozenset()  # by the latest keep-alive
    prolonged: dict[int, Ticket] = field(default_factory=dict)  # named, and past their deadline


class Subscriptions:
    """The watches that are subscriptions. `WatchRegistry` has their positions."""

    def __init__(self) -> None:
        self.rights_digest = 0
        """What the next parts say of the users and access keys; see `Part`."""
        self._sent: dict[Ticket, _Sent] = {}
        self._connections: dict[bytes, _Connection] = {}
        self._kept_until_ms: dict[bytes, int] = {}  # by connection, the earliest first

    def add(self, ticket: Ticket) -> None:
        """Register a subscription."""
        self._sent[ticket] = _Sent()
        if ticket.client not in self._connections:
            self._connections[ticket.client] = _Connection()
        self._connections[ticket.client].tickets.setdefault(ticket.request.request_id, ticket)

    def remove(self, ticket: Ticket) -> None:
        """Unregister a watch, if it is a subscription."""
        self._sent.pop(ticket, None)
        connection = self._connection_of(ticket)
        if connection is not None:
            del connection.tickets[ticket.request.request_id]
            connection.prolonged.pop(ticket.request.request_id, None)
            if not connection.tickets:
                del self._connections[ticket.client]
                self._kept_until_ms.pop(ticket.client, None)

    def _connection_of(self, ticket: Ticket) -> _Connection | None:
        """Return a subscription's connection; None for a second request with the same id."""
        connection = self._connections.get(ticket.client)
        if connection is None or connection.tickets.get(ticket.request.request_id) is not ticket:
            return None
        return connection

    def next_part(self, ticket: Ticket, body: bytes, *, is_expired: bool) -> Part | None:
        """Count and return the next reply to a subscription; None for another watch."""
        sent = self._sent.get(ticket)
        if sent is None:
            return None
        sent.parts += 1
        sent.size_bytes += len(body)
        is_spent = sent.parts >= MAX_PARTS or sent.size_bytes >= MAX_PARTS_BYTES
        return Part(sent.parts, is_spent or is_expired, body, self.rights_digest)

    def parts_sent(self, ticket: Ticket) -> int:
        """Return how many replies a subscription has had."""
        return self._sent[ticket].parts

    def of_client(self, client: bytes) -> dict[int, Ticket]:
        """Return the subscriptions of a connection, by request id."""
        connection = self._connections.get(client)
        return {} if connection is None else connection.tickets

    # Keep-alives

    def prolong(self, ticket: Ticket) -> bool:
        """Let a watch outlive its deadline if a keep-alive names it; return whether one does."""
        connection = self._connection_of(ticket)
        if connection is None or ticket.request.request_id not in connection.named:
            return False
        connection.prolonged[ticket.request.request_id] = ticket
        return True

    def keep(self, client: bytes, named: frozenset[int], now_ms: int) -> list[Ticket]:
        """Handle a keep-alive; return the prolonged subscriptions that it no longer names."""
        connection = self._connections.get(client)
        if connection is None:
            return []
        connection.named = named
        self._kept_until_ms.pop(client, None)
        if named:
            self._kept_until_ms[client] = now_ms + KEPT_MS
        dropped = sorted(connection.prolonged.keys() - named)
        return [connection.prolonged.pop(request_id) for request_id in dropped]

    def lapsed(self, now_ms: int) -> list[Ticket]:
        """Return the prolonged subscriptions whose connections have sent no keep-alive in time."""
        tickets: list[Ticket] = []
        while self._kept_until_ms:
            client, until_ms = next(iter(self._kept_until_ms.items()))
            if now_ms < until_ms:
                break
            tickets += self.keep(client, frozenset(), now_ms)
        return tickets
