"""The client's connections, which pass replies and connection events to `ClientCore`.

There is a connection to each node that was contacted so far: a `PlainConnection` where that is
possible, else a `DealerConnection`. Each has a descriptor for replies, and one for events. Both
shells use this: the blocking client polls the descriptors, the asyncio one has the loop watch them.

The loss of a connection is detected immediately: whatever had arrived is read first, then the
socket is closed and the core is notified; a new socket is made when it is needed. So a dead node
costs nothing while it gets no requests, and no socket can stay dead forever.

A node that stays silent gets a *spare* connection, which becomes the current one after its
handshake. The *former* one is still read until the requests that were sent on it have ended.
A signal handler gets a spare one too, if it has interrupted the use of the current one.
"""

import os
import random
import sys
import warnings
import weakref
from collections.abc import Callable
from functools import partial

import zmq

from zraft import clock
from zraft.client.engine.core import ClientCore
from zraft.client.engine.home import HomeCore
from zraft.client.engine.pending import Pending, State
from zraft.client.net.dealer import DealerConnection, DealerContext
from zraft.client.net.descriptors import check_descriptors
from zraft.client.net.discovery import DiscoveredCluster, Discovery
from zraft.client.net.plain import PlainConnection
from zraft.client.net.threads import Process
from zraft.errors import ControlError, DecodeError, VersionError
from zraft.protocol.client import EXEMPT
from zraft.protocol.wire import decode_replies, encode_requests
from zraft.system import IS_LINUX
from zraft.system.interrupts import is_interrupt, raise_if_interrupt
from zraft.transport.tcp import is_tcp
from zraft.transport.traffic import Traffic, traffic

__all__ = ["FRAMES_PER_TURN", "Connection", "Process", "Sockets", "check_descriptors"]

MEMBERS_MS = 1000  # between two membership checks, while no connection is lost
HANG_UP_MS = 1000  # well below the timeout of a handshake
MAX_FORMER = 4  # connections to one node
FRAMES_PER_TURN = 64  # of one node
_PROBLEMS: dict[int, str] = {
    zmq.EVENT_HANDSHAKE_FAILED_AUTH: "refused this client's key",
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL: "closed the connection during the handshake",
}

type Connection = DealerConnection | PlainConnection


class Sockets:
    """The core of one client, and its connections.

    `watch` is called with each new connection, and `unwatch` before one closes. For
    `send_wait_s`, see `PlainConnection`.

    With `shares_loop`, the program's own tasks run between two polls. A plain socket would then
    move only one kernel buffer each time, so libzmq's thread has to do that (ADR 50).
    """

    def __init__(
        self,
        found: DiscoveredCluster,
        watch: Callable[[Connection], None],
        unwatch: Callable[[Connection], None],
        send_wait_s: float = 0,
        *,
        shares_loop: bool = False,
    ) -> None:
        rng = random.Random(os.urandom(16))
        kind = HomeCore if found.has_home else ClientCore
        self.core = kind(found.members, rng=rng, cluster=found.cluster_id)
        self.core.complete_advice = found.complete_advice
        self.connections: dict[int, Connection] = {}
        """The current connection to each node."""
        self._spares: dict[int, Connection] = {}
        self._former: dict[Connection, list[Pending]] = {}  # and the requests that were sent on it
        self._open_connections: dict[Connection, None] = {}  # of all three kinds
        if found.keys is not None:
            self.core.watch_transfers(partial(_traffic_of, self.connections))
        self.discovery = Discovery(found)
        self._found = found  # as the core knows it
        self._members_due_ms = 0
        self._watch = watch
        self._unwatch = unwatch
        self._send_wait_s = send_wait_s
        self._may_be_plain = IS_LINUX and not shares_loop
        self._context = DealerContext()
        # A context that is collected before its sockets waits for them forever. What `finalize`
        # holds is not collected before it has run, whatever order the collector picks.
        self._finalizer = weakref.finalize(
            self, _close_dropped, Process.current, self._context, self._open_connections
        )
        self._finalizer.atexit = False  # pyzmq releases everything at exit

    @property
    def is_connected(self) -> bool:
        """Whether some node has a connection, and has not fallen silent."""
        return any(node.state is State.UP and not node.silent for node in self.core.nodes.ring)

    def send(self, now_ms: int) -> list[Connection]:
        """Run the core's timers, send its requests, and open the connections that it needs.

        Returns the connections on which it sent, unless it has replaced them.
        """
        core, used = self.core, []
        core.notice_stall(now_ms)
        if now_ms >= self._members_due_ms:
            self._members_due_ms = now_ms + MEMBERS_MS
            self._update_members()
            self._close_unused_former()
        for key, requests in core.outgoing(now_ms):
            frame, connection = encode_requests(core.cluster, requests), self.connections[key]
            used.append(connection)
            if not connection.send(frame):
                core.on_send_failed(key, [request.request_id for request in requests], now_ms)
                if connection.is_busy and key not in self._spares:
                    self._open_spare(key)
        for key in core.take_connects():
            self._open(key, now_ms)
            used = [connection for connection in used if self.is_open(connection)]
        for key in core.take_replacements():
            self._open_spare(key)
        return used

    def look_for(self, name: str) -> None:
        """Refresh the members, unless a node of this name is known."""
        if self.core.nodes.named(name) is None:
            self._update_members()

    def _update_members(self) -> None:
        found = self.discovery.refresh()
        self.core.nodes.is_replaced = self.discovery.is_replaced
        if found is not self._found or self.core.nodes.has_former:
            for key in self.core.on_members(found.members):
                self._close_connection(key)
            self._found, self.core.complete_advice = found, found.complete_advice

    def is_open(self, connection: Connection) -> bool:
        """Return whether a connection is still in use."""
        return connection in self._open_connections

    def receive(self, connection: Connection, most: int | None) -> bool:
        """Read up to `most` frames; None: all there are. Return whether more may wait."""
        frames = connection.receive(most or sys.maxsize)
        for frame in frames:
            self._on_frame(connection, frame)
        return len(frames) == most

    def _on_frame(self, connection: Connection, frame: bytes) -> None:
        try:
            cluster, replies = decode_replies(frame)
        except DecodeError, VersionError:
            self.core.counters["frames_bad"] += 1
            return
        now_ms = clock.now_ms()
        self.core.notice_stall(now_ms)
        self.core.on_replies(connection.key, cluster, replies, now_ms)

    def take_events(self, connection: Connection) -> None:
        """Pass a connection's monitor events to the core."""
        if not self.is_open(connection):  # it has ended together with another one to its node
            return
        if connection.backlog and not self.core.nodes[connection.key].is_awaited:
            # Those calls have ended, perhaps long ago, and their writes must not begin only now.
            self._on_lost(connection, zmq.EVENT_DISCONNECTED)
        while self.is_open(connection) and (event := connection.next_event()) is not None:
            if not self.is_open(connection):  # a nested call has closed it
                return
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self._on_handshake(connection)
            else:
                self._on_lost(connection, event)

    def _on_handshake(self, connection: Connection) -> None:
        key = connection.key
        if self.connections.get(key) is connection:
            self.core.on_connected(key, clock.now_ms())
        elif not (self.core.nodes[key].silent or self.connections[key].is_busy):
            self._close(connection)  # the current connection can be used after all
        else:
            former = self.connections[key]
            self._former[former] = self.core.on_replaced(key, clock.now_ms())
            self.connections[key] = self._spares.pop(key)
            self._limit_former(key)

    def _on_lost(self, connection: Connection, event: int) -> None:
        key = connection.key
        if self.connections.get(key) is not connection:
            self.receive(connection, None)
            self._close(connection)  # its plain writes stay undecided until their deadlines
            return
        for same_node in self._connections_to(key):
            self.receive(same_node, None)  # it had arrived before the connection ended
        self._close_connection(key)
        self._members_due_ms = 0  # the membership may have changed
        self._count_hang_up(connection, event)
        self.core.on_disconnected(key, clock.now_ms(), _PROBLEMS.get(event, ""))

    def _close_unused_former(self) -> None:
        for connection, requests in [*self._former.items()]:
            if all(request.done for request in requests):
                self._close(connection)

    def _limit_former(self, key: int) -> None:
        """Close the former connection whose loss leaves the fewest outcomes unknown, if needed."""
        undecided = {
            connection: sum(not (request.done or request.repeatable) for request in requests)
            for connection, requests in reversed(self._former.items())
            if connection.key == key
        }
        if len(undecided) > MAX_FORMER:
            self._close(min(undecided, key=undecided.__getitem__))

    def _count_hang_up(self, connection: Connection, event: int) -> None:
        """Note whether a node ended a CURVE handshake. One that timed out has the same event."""
        node = self.core.nodes[connection.key]
        has_failed = event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL and is_tcp(connection.endpoint)
        is_prompt = clock.now_ms() - node.since_ms < HANG_UP_MS
        node.hang_ups = node.hang_ups + 1 if has_failed and is_prompt else 0

    def repair(self) -> None:
        """Restart with new connections, after an exception has interrupted a step."""
        self._close_all()
        self._members_due_ms = 0
        self.core.restart(clock.now_ms())

    def close(self) -> None:
        """End all requests, close all connections and end ZeroMQ's thread."""
        self._finalizer.detach()
        self.core.end_all()
        self.discovery.close()
        self._close_all()
        self._context.close()

    def _open(self, key: int, now_ms: int) -> None:
        self._close_connection(key)
        try:
            is_member = self._connect(key, self.connections)
        except (OSError, zmq.ZMQError) as error:  # usually: this process is out of descriptors
            raise_if_interrupt(error)
            self.core.on_disconnected(key, now_ms, f"was not tried ({error.strerror or error})")
        else:
            if not is_member:
                self.core.on_disconnected(key, now_ms, "was removed from the cluster")

    def _open_spare(self, key: int) -> None:
        if key in self._spares:
            self._close(self._spares[key])
        try:
            self._connect(key, self._spares)
        except (OSError, zmq.ZMQError) as error:  # the core asks again while the node is silent
            raise_if_interrupt(error)

    def _connect(self, key: int, table: dict[int, Connection]) -> bool:
        """Start a connection and put it into a table; return False if the node is no member."""
        self.discovery.renew_addresses()
        endpoint = next((one.endpoint for one in self._found.members if one.key == key), None)
        if endpoint is None:
            return False
        check_descriptors()
        try:
            connection = self._make_connection(key, endpoint)
        except BaseException:
            self._context.close_unowned()
            raise
        self._open_connections[connection] = None  # first, so that `repair` finds it
        table[key] = connection
        try:
            connection.connect()
        except OSError, zmq.ZMQError:
            self._close(connection)
            raise
        self._watch(connection)
        return True

    def _make_connection(self, key: int, endpoint: str) -> Connection:
        routing_id = EXEMPT + os.urandom(8) if self._found.is_exempt else b""
        if self._may_be_plain and endpoint.startswith("ipc:///"):
            return PlainConnection(key, endpoint, routing_id, self._send_wait_s)
        return DealerConnection(self._context, key, endpoint, routing_id, self._found.keys)

    def _connections_to(self, key: int) -> list[Connection]:
        return [connection for connection in self._open_connections if connection.key == key]

    def _close_connection(self, key: int) -> None:
        """Close the current connection to a node, and with it the spare and the former ones."""
        for connection in self._connections_to(key):
            self._close(connection)

    def _close_all(self) -> None:
        for connection in [*self._open_connections]:
            self._close(connection)

    def _close(self, connection: Connection) -> None:
        self._unwatch(connection)
        connection.close()
        for table in self.connections, self._spares:
            if table.get(connection.key) is connection:
                del table[connection.key]
        self._former.pop(connection, None)
        del self._open_connections[connection]  # last, so that `repair` finds what is left


def is_refused_argument(error: BaseException | None) -> bool:
    """Return whether the core has refused a request before any change, and so needs no repair."""
    return isinstance(error, ControlError | TypeError) and not is_interrupt(error)


def _traffic_of(connections: dict[int, Connection], key: int) -> Traffic | None:
    connection = connections.get(key)
    if connection is None or connection.tcp_descriptor is None:
        return None
    return traffic(connection.tcp_descriptor)


def _close_dropped(
    process: object, context: DealerContext, connections: dict[Connection, None]
) -> None:
    """Do what `close` does, for a client that was dropped; not in a fork of its process."""
    if process is not Process.current:
        Process.inherited.append((context, connections))
        return
    for connection in connections:
        connection.close()
    context.close()
    warnings.warn("a zraft client was not closed", ResourceWarning, stacklevel=2)
