"""The sockets of a client, and what happens on them, told to `ClientCore`.

There is a DEALER for each node that was asked so far, and a monitor for each DEALER. Both shells
use this: the blocking client polls the sockets, the asyncio one has the loop watch their
descriptors.

The loss of a connection is seen at once: whatever had arrived is read first, then the socket is
closed and the core is told; a new socket is made when it is needed. So a dead node costs nothing
while nobody asks it, and no socket can stay dead forever. That is also why IMMEDIATE is off, unlike
on the sockets between nodes: with it, libzmq drops what has arrived but was not read yet when a
connection ends (measured), and acknowledged writes would look unknown. What it guards against
cannot happen here, since nothing is sent before the handshake and nothing is kept after a loss.
"""

from __future__ import annotations

import contextlib
import os
import random
import struct
import warnings
import weakref
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import NamedTuple

import zmq

from zraft import clock
from zraft.client.core import ANY_CLUSTER, ClientCore
from zraft.client.nodes import Member
from zraft.errors import (
    ConfigError,
    ControlError,
    DecodeError,
    Unavailable,
    VersionError,
    ZraftError,
)
from zraft.interrupts import interrupt_later
from zraft.keys import KeyPair
from zraft.paths import DEFAULT_CLUSTER, cluster_dir, read_cluster, read_keys, renew_numbers
from zraft.transport.poller import has_message
from zraft.transport.tcp import connect, is_tcp, leads_nowhere
from zraft.wire import decode_replies, encode_requests
from zraft.wire_entry import MAX_FRAME_BYTES

FRAMES_PER_TURN = 64  # of one node
_FAILURES = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)
_WATCHED = (
    zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | zmq.EVENT_CONNECT_RETRIED | _FAILURES
)
_OPTIONS = {
    zmq.LINGER: 0,
    zmq.IMMEDIATE: 0,
    zmq.RCVHWM: 0,
    zmq.SNDHWM: 1000,
    zmq.RECONNECT_IVL: 50,
    zmq.RECONNECT_IVL_MAX: 500,
    zmq.HANDSHAKE_IVL: 2000,
    zmq.MAXMSGSIZE: MAX_FRAME_BYTES,
}
_monitor_numbers = count()


class Reach(NamedTuple):
    """How a client reaches its nodes: their endpoints by their keys in the core; `keys`: its own,
    which it proves over tcp. `directory`: the cluster's, where it can look again."""

    endpoints: Mapping[int, str]
    keys: KeyPair | None = None
    directory: Path | None = None

    def endpoint(self, key: int) -> str:
        """Return where a node is now, as far as this machine knows. This never waits."""
        if self.keys is not None and self.directory is not None:
            with contextlib.suppress(ZraftError):  # the last endpoint may still be right
                file = read_cluster(self.directory)
                renew_numbers(self.directory, file)
                for member in file.elsewhere:
                    endpoint = file.endpoint(member.name, "client")
                    if int(member.member_id, 16) == key and not leads_nowhere(endpoint):
                        return endpoint
        return self.endpoints[key]


class Process:
    """Tells this process from its forks: after a fork, `current` is another object.

    Clients compare it on every call, which `os.getpid` is too slow for.
    """

    current = object()


def _on_fork() -> None:
    Process.current = object()


os.register_at_fork(after_in_child=_on_fork)


class Connection:
    """A DEALER to a node, and the monitor that sees its connection come and go."""

    __slots__ = ("endpoint", "key", "monitor", "socket")

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        key: int,
        endpoint: str,
        keys: KeyPair | None,
    ) -> None:
        self.key = key
        self.endpoint = endpoint
        self.socket = context.socket(zmq.DEALER)
        for option, value in _OPTIONS.items():
            self.socket.setsockopt(option, value)
        address = f"inproc://client-monitor-{next(_monitor_numbers)}"
        self.socket.monitor(address, _WATCHED)
        self.monitor = context.socket(zmq.PAIR)
        self.monitor.setsockopt(zmq.LINGER, 0)
        self.monitor.setsockopt(zmq.RCVHWM, 0)
        self.monitor.connect(address)
        connect(self.socket, endpoint, keys)

    def has_frames(self) -> bool:
        """Return whether a frame waits to be read."""
        return has_message(self.socket)

    def close(self) -> None:
        """Close both sockets; what was not sent yet is dropped.

        The monitor is turned off first: an event for a monitor that is gone would block ZeroMQ's
        I/O thread forever, and every connection with it.
        """
        self.socket.disable_monitor()
        self.monitor.close(0)
        self.socket.close(0)


class Sockets:
    """The connections of one client. `watch` hears of each new one, `unwatch` before it closes."""

    def __init__(
        self,
        core: ClientCore,
        reach: Reach,
        watch: Callable[[Connection], None],
        unwatch: Callable[[Connection], None],
    ) -> None:
        self.connections: dict[int, Connection] = {}
        self._core = core
        self._reach = reach
        self._watch = watch
        self._unwatch = unwatch
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context(io_threads=1)
        # A context that is collected before its sockets waits for them forever. What `finalize`
        # holds is not collected before it has run, whatever order the collector picks.
        self._forgotten = weakref.finalize(
            self, _end_forgotten, Process.current, self._context, self.connections
        )
        self._forgotten.atexit = False  # pyzmq lets go of everything then

    def send(self, now_ms: int) -> None:
        """Let time pass for the core, send what it has to send, and connect where it wants to."""
        core = self._core
        for key, requests in core.outgoing(now_ms):
            frame = encode_requests(core.cluster, requests)
            try:
                self.connections[key].socket.send(frame, zmq.NOBLOCK)
            except zmq.Again:
                core.on_send_failed(key, [request.request_id for request in requests], now_ms)
        for key in core.take_connects():
            self._open(key)

    def receive(self, connection: Connection, most: int | None) -> None:
        """Read up to `most` frames; None: all there are."""
        received = 0
        while (most is None or received < most) and connection.has_frames():
            frame = connection.socket.recv(zmq.NOBLOCK)
            received += 1
            try:
                cluster, replies = decode_replies(frame)
            except (DecodeError, VersionError):
                self._core.counters["frames_bad"] += 1
                continue
            self._core.on_replies(connection.key, cluster, replies, clock.now_ms())

    def take_events(self, connection: Connection) -> None:
        """Take in what became of a connection."""
        while self.connections.get(connection.key) is connection:
            try:
                parts = connection.monitor.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            (event,) = struct.unpack_from("=H", parts[0])
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self._core.on_connected(connection.key, clock.now_ms())
            elif event != zmq.EVENT_MONITOR_STOPPED:
                self.receive(connection, None)  # it had arrived before the connection ended
                self._close_connection(connection.key)
                self._core.on_disconnected(connection.key, clock.now_ms())

    def close(self) -> None:
        """Close all connections and end ZeroMQ's thread."""
        self._forgotten.detach()
        for key in list(self.connections):
            self._close_connection(key)
        self._context.term()

    def _open(self, key: int) -> None:
        self._close_connection(key)
        with interrupt_later():
            connection = self.connections[key] = Connection(
                self._context, key, self._reach.endpoint(key), self._reach.keys
            )
        self._watch(connection)

    def _close_connection(self, key: int) -> None:
        connection = self.connections.pop(key, None)
        if connection is not None:
            self._unwatch(connection)
            connection.close()


def _end_forgotten(
    process: object, context: zmq.Context[zmq.Socket[bytes]], connections: dict[int, Connection]
) -> None:
    """Do what `close` does, for a client that was dropped; not in a fork of its process."""
    if process is not Process.current:
        return
    for connection in connections.values():
        connection.close()
    context.term()
    warnings.warn("a zraft client was not closed", ResourceWarning, stacklevel=2)


def make_core(
    cluster: str | None,
    endpoints: str | Sequence[str] | None,
    environ: Mapping[str, str] | None,
) -> tuple[ClientCore, Reach]:
    """Return the core of a new client, and how to reach its nodes.

    Arguments and errors are those of `Client`.
    """
    found = find_nodes(cluster, endpoints, os.environ if environ is None else environ)
    rng = random.Random(os.urandom(16))
    core = ClientCore(found.members, rng=rng, cluster=found.cluster_id)
    places = {member.key: member.endpoint for member in found.members}
    return core, Reach(places, found.keys, found.directory)


class Found(NamedTuple):
    """The nodes that a client is to ask. `keys`: with which it does, over tcp."""

    members: list[Member]
    cluster_id: bytes
    keys: KeyPair | None = None
    directory: Path | None = None


def find_nodes(
    cluster: str | None, endpoints: str | Sequence[str] | None, environ: Mapping[str, str]
) -> Found:
    """Return the nodes that a client is to ask.

    Args:
        cluster: a name, or a text with `://` in it, which is taken for `endpoints`.
        endpoints: instead of the name.
        environ: the variables to use.

    Raises:
        NotRunning: there is no such cluster.
        ControlError: an endpoint or name is malformed.
        ConfigError: the nodes are reached over tcp, and keys are missing.
    """
    if cluster is not None and "://" in cluster:
        cluster, endpoints = None, cluster
    if endpoints is not None:
        return Found(_members_at(endpoints), ANY_CLUSTER)
    name = cluster or environ.get("ZRAFT_CLUSTER") or DEFAULT_CLUSTER
    directory = cluster_dir(name, environ)
    file = read_cluster(directory, look_up=True)
    places = {node: file.endpoint(node, "client") for node in file.names}
    members = [
        Member(file.member_id(node), node, endpoint)
        for node, endpoint in places.items()
        if not leads_nowhere(endpoint)
    ]
    if places and not members:
        raise Unavailable(
            f'no node of cluster "{name}" can be found',
            why=f"no name server says where {', '.join({*file.hosts.values()})} are",
            try_="check the network, then the same again",
        )
    return Found(members, file.cluster_bytes, read_keys(directory, file), directory)


def _members_at(endpoints: str | Sequence[str]) -> list[Member]:
    """Return nodes of which only the endpoints are known."""
    listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    found = [endpoint.strip() for endpoint in listed if endpoint.strip()]
    bad = [endpoint for endpoint in found if not endpoint.startswith(("ipc://", "tcp://"))]
    if bad or not found:
        raise ControlError(
            f'"{bad[0]}" is not an endpoint' if bad else "no endpoint is given",
            why="an endpoint is ipc://PATH",
            try_='zraft.Client("NAME") finds the nodes of a cluster by its name',
        )
    if any(is_tcp(endpoint) for endpoint in found):
        raise ConfigError(
            "a client needs keys to reach a cluster over tcp",
            why="it proves who it is, and so do the nodes; an endpoint alone has no keys",
            try_=(
                'where the nodes run: zraft.Client("NAME"), zraft kv get KEY -C NAME',
                "elsewhere, get access first: zraft key add, on a host of the cluster",
            ),
        )
    return [Member(-number, endpoint, endpoint) for number, endpoint in enumerate(found, 1)]
