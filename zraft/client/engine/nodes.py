"""The client's node table: connection states and node selection, without sockets or a clock.

A request goes to the leader if it is known, else to the node that served last, else to the next in
the ring: any node accepts any request and forwards it. Watch requests ignore the leader, which
spreads the watches of many clients over all nodes. The client sends only after a finished
handshake, so it knows for certain when a request could not be sent. A node is

    IDLE        not contacted yet, or its connection was discarded
    CONNECTING  a connection is being made; after a moment the client tries others too
    UP          requests may be sent
    DOWN        refused, or lost; tried again after a pause that doubles from 50 to 500 ms

A node that is UP but sends no reply for a second while it has requests in flight is `silent`: it
hangs, is paused, or has no leader to forward to. New requests then prefer other nodes, and the
client reconnects once it awaits nothing there. Requests in flight have their own timers.

A load balancer may forget a connection, which then stays open and carries nothing. So if a node
stays silent while replies are awaited, the client opens a second connection. That one takes over
once its handshake is done. The first stays open for its replies, because the node may only be slow.

A path may drop only large packets, as one with a wrong MTU does. A new connection then looks
healthy, and the next large request is lost too. So a node that falls silent on more than a small
packet is avoided for a minute, even if it leads. Any reply from it ends that: it was only slow.

A client that was given bare endpoints does not know their member ids: its nodes have synthetic
negative keys, and it learns a member id only from the reply to a stale read, which is never
forwarded. Leader hints are looked up in this table only, so no reply can redirect a client to an
address that it was not given.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol

from zraft.client.engine.pending import Node, Pending, State

SLOW_CONNECT_MS = 150  # to wait for a connection before trying others
SILENCE_MS = 1000  # without a reply to requests in flight, before preferring other nodes
MAX_WAIT_MS = 8000  # for an attempt's reply, before the next attempt
WATCH_MS = 2000  # the longest that a node holds a watch request without replying
RECREATE_MS = 2000  # to wait for a connection before recreating its socket
REPLACE_MS = 1500  # from falling silent to a second connection; it doubles with each further one
MAX_REPLACE_MS = 12_000
FORGET_REPLACEMENTS_MS = 60_000
FULL_MS = 30_000  # to prefer others to a node with too many clients, even if it leads
LOSES_LARGE_MS = 60_000  # the same, for a node that fell silent on large requests
SMALL_BYTES = 1000  # with all headers, this fits the 1,280 bytes that every IPv6 path carries
RETRY_MIN_MS = 50
RETRY_MAX_MS = 500

_UP = State.UP  # faster than through the class


class Random(Protocol):
    """The part of `random.Random` that the client uses."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...

    def getrandbits(self, k: int, /) -> int:
        """Return k random bits."""
        ...


class Member(NamedTuple):
    """A node that a client may ask. `key` is its member id, or negative when that is unknown."""

    key: int
    name: str
    endpoint: str


class NodeTable:
    """The nodes in a ring, the one in use, and the leader if known."""

    def __init__(self, members: Sequence[Member], rng: Random) -> None:
        assert members, "a client needs at least one node"
        self._rng = rng
        self.ring = [Node(member.key, member.name) for member in members]
        self._by_key = {node.key: node for node in self.ring}
        self._by_member = {node.key: node for node in self.ring if node.key >= 0}
        self._current = int(rng.random() * len(self.ring))
        self._connects: list[int] = []
        self._replacements: dict[Node, None] = {}
        self.leader: Node | None = None
        self._leader_term = 0
        self.processes: dict[int, int] = {}
        """The newest process of each member that has answered as a confirming voter."""
        self.has_former = False
        """Whether the last `update` had to keep a node that is no member any more."""
        self.is_replaced = False
        """Whether another cluster has taken the name of this one. Its nodes ignore this client."""

    def __getitem__(self, key: int) -> Node:
        return self._by_key[key]

    def __contains__(self, key: int) -> bool:
        return key in self._by_key

    def named(self, name: str) -> Node | None:
        """Return the newest node with a name, None if there is none."""
        return next((node for node in reversed(self.ring) if node.name == name), None)

    def of_member(self, member_id: int) -> Node | None:
        """Return the node with a member id, None if the client does not know it."""
        return self._by_member.get(member_id)

    def update(self, members: Sequence[Member]) -> list[Node]:
        """Add new members; remove and return the former ones from which nothing is awaited."""
        for member in members:
            if member.key not in self._by_key:
                node = Node(member.key, member.name)
                self._by_key[node.key] = self._by_member[node.key] = node
        keys = {member.key for member in members}
        former = [n for n in self._by_key.values() if n.key not in keys and not n.is_awaited]
        self.has_former = len(self._by_key) > len(keys) + len(former)
        current = self.ring[self._current]
        for node in former:
            self.leave(node)
            del self._by_key[node.key], self._by_member[node.key]
        self.ring = list(self._by_key.values())
        self._connects = [key for key in self._connects if key in self._by_key]
        is_kept = current.key in self._by_key
        self._current = (
            self.ring.index(current) if is_kept else int(self._rng.random() * len(self.ring))
        )
        return former

    def reset(self) -> None:
        """Discard all connections, and the requests in flight on them."""
        self.ring, self._current, self._connects = list(self._by_key.values()), 0, []
        for node in self.ring:
            node.take_all()
            node.earlier.clear()
            node.state, node.slow, node.silent = State.IDLE, False, False

    def learn_member(self, node: Node, member_id: int) -> None:
        """Record the member id that a node reported."""
        self._by_member[member_id] = node

    def learn_leader(self, member_id: int, term: int) -> None:
        """Record a leader hint. Newer terms win; a member that is not in the table means none."""
        if term >= self._leader_term:
            self._leader_term = term
            self.leader = self._by_member.get(member_id)

    def leave(self, node: Node) -> None:
        """Prefer other nodes to this one from now on."""
        if self.leader is node:
            self.leader = None
        if self.ring[self._current] is node:
            self._current = (self._current + 1) % len(self.ring)

    def take_connects(self) -> list[int]:
        """Return the nodes to connect to now; the shell closes an older connection first."""
        connects, self._connects = self._connects, []
        return connects

    def take_replacements(self) -> list[int]:
        """Return the nodes to which to open a second connection now."""
        if not self._replacements:
            return []
        nodes, self._replacements = self._replacements, {}
        return [node.key for node in nodes if node.state is _UP and node.key in self._by_key]

    def plan_replacements(self, now_ms: int) -> int | None:
        """Ask for the second connections that are due; return when the next one is."""
        due_times = []
        for node in self.ring:
            if node.silent and node.state is _UP and node.is_awaited:
                if now_ms >= _replace_ms(node):
                    node.suspected_ms = now_ms
                    node.replacements += 1
                    self._replacements[node] = None
                due_times.append(_replace_ms(node))
        return min(due_times, default=None)

    def route(self, now_ms: int, *, spread: bool = False) -> Node | None:
        """Return the node for the next requests; with `spread`, the leader is not preferred.

        If it is not UP, it is still connecting, and worth waiting for. None: no node can be
        reached at the moment.
        """
        leader = None if spread else self.leader
        if (
            leader
            and leader.state is _UP
            and not leader.silent
            and leader.full_until_ms <= now_ms
            and leader.lossy_until_ms <= now_ms
        ):
            return leader  # as for most requests
        for node in self._preferred(spread, now_ms):
            if node.state is State.UP and not node.silent:
                if node is not self.leader:
                    self._current = self.ring.index(node)
                return node
            if self.want(node, now_ms):
                return node
        for node in self._preferred(spread, now_ms):
            if node.state is State.UP:
                return node
        return None

    def route_again(self, pending: Pending, now_ms: int) -> Node | None:
        """Like `route`, for a request that was overdue: the nodes where it was come last.

        It does not matter that they answer other requests, as a node that is cut off does with
        stale reads. But if the other nodes only refuse it, their turn comes again. A node
        that still holds the request is left out.
        """
        tried = [node for node in pending.overdue_at if node in self.ring]
        others = [one for one in self._preferred(pending.wait_ms > 0, now_ms) if one not in tried]
        is_recent = now_ms < pending.overdue_ms + MAX_WAIT_MS
        for node in [*others, *tried] if is_recent else [*tried, *others]:
            if not node.holds(pending) and (self.want(node, now_ms) or node.state is _UP):
                return node
        return None

    def candidates(self, pending: Pending) -> list[Node]:
        """Return the nodes that could get another attempt of a request."""
        return [node for node in self.ring if not node.holds(pending)]

    @property
    def has_choice(self) -> bool:
        """Whether requests can go to more than one node."""
        return len(self.ring) > 1

    def _preferred(self, spread: bool, now_ms: int) -> Iterator[Node]:
        first = None if spread else self.leader
        if first is not None and first.avoided_until_ms <= now_ms:
            yield first
        for offset in range(len(self.ring)):
            node = self.ring[(self._current + offset) % len(self.ring)]
            if node is not first and node.avoided_until_ms <= now_ms:
                yield node
        avoided = (node for node in self.ring if node.avoided_until_ms > now_ms)
        yield from sorted(avoided, key=lambda node: node.avoided_until_ms)

    def want(self, node: Node, now_ms: int) -> bool:
        """Request a connection if there is none; return whether it is worth waiting for."""
        if node.state is State.UP and node.silent and not node.is_awaited:
            node.state = State.IDLE  # this connection carries no answers
        if node.state is State.IDLE or (node.state is State.DOWN and now_ms >= node.retry_ms):
            node.state, node.since_ms, node.slow = State.CONNECTING, now_ms, False
            self._connects.append(node.key)
        if node.state is not State.CONNECTING:
            return False
        waited_ms = now_ms - node.since_ms
        if waited_ms >= RECREATE_MS:
            node.since_ms = now_ms
            self._connects.append(node.key)
        node.slow = node.slow or waited_ms >= SLOW_CONNECT_MS
        return not node.slow

    def on_connected(self, node: Node, now_ms: int) -> None:
        """Mark a node as UP."""
        node.state, node.since_ms = State.UP, now_ms
        node.slow = node.silent = False
        node.hang_ups = 0
        node.follow_ups.clear()

    def on_disconnected(self, node: Node, now_ms: int) -> None:
        """Mark a node as DOWN for a backoff period, and prefer other nodes."""
        node.state, node.since_ms = State.DOWN, now_ms
        node.slow = node.silent = False
        pause_ms = min(RETRY_MAX_MS, RETRY_MIN_MS << min(node.failures, 10))
        node.retry_ms = now_ms + int(pause_ms * (0.5 + self._rng.random() / 2))
        node.failures += 1
        self.leave(node)

    def on_full(self, node: Node, delay_ms: int, now_ms: int) -> None:
        """Mark a node as DOWN because it has too many clients and will close the connection."""
        node.state, node.since_ms, node.problem = State.DOWN, now_ms, "has too many clients"
        node.retry_ms, node.full_until_ms = now_ms + delay_ms, now_ms + FULL_MS

    def newly_silent(self, now_ms: int) -> list[Node]:
        """Return the nodes that have just become silent."""
        found = [
            node
            for node in self.ring
            if node.in_flight and not node.silent and now_ms >= silence_ms(node)
        ]
        for node in found:
            self._fall_silent(node, now_ms)
            self.leave(node)
        return found

    def on_unanswered(self, node: Node, sent_ms: int, now_ms: int) -> None:
        """Avoid the node of an unanswered request, if it has sent no reply since `sent_ms`."""
        if node.waiting_since_ms <= sent_ms:
            self.leave(node)
            if not node.silent and now_ms - sent_ms >= SLOW_CONNECT_MS:
                self._fall_silent(node, now_ms)

    def on_missing_confirmer(self, node: Node, now_ms: int) -> None:
        """Reconnect to a node that answers no questions, unless other replies are awaited there."""
        if not node.is_awaited:
            node.silent = True
            self.want(node, now_ms)

    def _fall_silent(self, node: Node, now_ms: int) -> None:
        """Mark a node as silent, and avoid it if its requests may have needed a large packet."""
        if now_ms - node.suspected_ms >= FORGET_REPLACEMENTS_MS:
            node.replacements = 0
        node.silent = True
        node.suspected_ms = now_ms
        if sum(len(pending.body) for pending in node.in_flight.values()) > SMALL_BYTES:
            node.lossy_until_ms = now_ms + LOSES_LARGE_MS

    def next_silence_ms(self) -> int | None:
        """Return when the next node becomes silent unless it answers."""
        waiting = (silence_ms(node) for node in self.ring if node.in_flight and not node.silent)
        return min(waiting, default=None)

    def next_connect_ms(self, routed_ms: int) -> int | None:
        """Return when a timer next changes what `route` returned at `routed_ms`."""
        times = []
        for node in self.ring:
            if node.state is State.CONNECTING:
                times.append(node.since_ms + (RECREATE_MS if node.slow else SLOW_CONNECT_MS))
            elif node.state is State.DOWN:
                times.append(node.retry_ms)
        return min((time for time in times if time > routed_ms), default=None)


def _replace_ms(node: Node) -> int:
    """Return when a silent node gets a second connection. A slow cluster must not get many."""
    wait_ms = min(REPLACE_MS << min(node.replacements, 10), MAX_REPLACE_MS)
    return max(node.suspected_ms, node.progress_ms) + wait_ms


def silence_ms(node: Node) -> int:
    """Return when a node becomes silent unless it answers."""
    return node.waiting_since_ms + (SILENCE_MS if node.urgent else SILENCE_MS + WATCH_MS)
