"""Creating and binding a ROUTER, and finding the process that holds its port if that fails.

libzmq silently takes over the path of a Unix socket that another process has bound. So a process
may bind ipc endpoints only while it holds the lock that guards them; for a node, that is the lock
of its data directory.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import zmq

from zraft import clock
from zraft.advice import Text, suggest
from zraft.errors import EXIT_LOCKED, StorageError, SupervisorError
from zraft.topology.addresses import split_endpoint, tcp_endpoint
from zraft.topology.hostnames import is_ip_address
from zraft.topology.keys import KeyPair
from zraft.transport.probe import tcp_address
from zraft.transport.tcp import ZAP_DOMAIN, before_bind, is_tcp

if TYPE_CHECKING:
    from zraft.transport.listeners import ConnectionShare, Listeners

BIND_TIMEOUT_MS = 1000  # closing a socket is asynchronous: its port is free a moment later
_RETRY_MS = 10

HANDSHAKE_MS = 2000  # a stopped process still accepts; libzmq's default is 30 s


def make_router(
    context: zmq.Context[zmq.Socket[bytes]],
    endpoint: str,
    *,
    max_frame_bytes: int,
    mandatory: bool,
    now_ms: Callable[[], int],
    keys: KeyPair | None = None,
    domain: bytes = ZAP_DOMAIN,
    listeners: Listeners | None = None,
    share: ConnectionShare | None = None,
) -> zmq.Socket[bytes]:
    """Return a ROUTER that is bound to `endpoint` and closed to other users.

    An endpoint with a host name is bound on all interfaces, because locally the name often resolves
    to loopback, and its IP address may change. Every connection is authenticated in any case.

    It has no heartbeats and no limit on received messages: libzmq 4.3.5 aborts the process if a
    heartbeat meets a full pipe. It has no handover either: peers have no routing ids of their own.

    Args:
        max_frame_bytes: a longer frame ends its connection.
        mandatory: sends to a client that is gone or full fail instead of vanishing.
        keys: of this host, for a tcp endpoint. Its context needs a `Gate`.
        domain: tells that handler which kind of socket asks.
        listeners: limits its connections, and recreates its socket file if it is deleted.
        share: of the connections; by default, that of a socket for members.

    Raises:
        SupervisorError: the endpoint stayed in use for a second (exit code 75).
        StorageError: it cannot be bound for another reason.
    """
    router = context.socket(zmq.ROUTER)
    router.set(zmq.LINGER, 0)
    router.set(zmq.SNDHWM, 1000)
    router.set(zmq.RCVHWM, 0)
    router.set(zmq.ROUTER_HANDOVER, 0)
    router.set(zmq.ROUTER_MANDATORY, int(mandatory))
    router.set(zmq.HANDSHAKE_IVL, HANDSHAKE_MS)
    router.set(zmq.MAXMSGSIZE, max_frame_bytes)
    router.set(zmq.BACKLOG, 128)
    if is_tcp(endpoint):
        assert keys is not None, "tcp is always encrypted"
        host, port = tcp_address(endpoint)
        if not is_ip_address(host):
            endpoint = tcp_endpoint("*", port)
        before_bind(router, endpoint, keys, domain)
    address = split_endpoint(endpoint)[0]
    if listeners is not None:
        listeners.add(router, address, share)
    try:
        _bind(router, address, now_ms)
    except SupervisorError, StorageError:
        if listeners is not None:
            listeners.remove(router)
        router.close(0)
        raise
    if listeners is not None:
        listeners.update()
    return router


def _bind(router: zmq.Socket[bytes], endpoint: str, now_ms: Callable[[], int]) -> None:
    deadline_ms = now_ms() + BIND_TIMEOUT_MS
    while True:
        try:
            with private_files():
                router.bind(endpoint)
        except zmq.ZMQError as error:
            if error.errno != zmq.EADDRINUSE:
                try_: Text = (
                    "check that its directory exists and is yours, and that the path is short"
                )
                if is_tcp(endpoint):
                    try_ = suggest(
                        "cluster up --host ADDRESS", note="with an address of this machine"
                    )
                raise StorageError(
                    f"{endpoint} cannot be bound", why=str(error), try_=try_
                ) from error
            if now_ms() >= deadline_ms:
                raise _in_use(endpoint) from error
            clock.pause(_RETRY_MS)
        else:
            return


@contextlib.contextmanager
def private_files() -> Iterator[None]:
    """Create files for this user only: a Unix socket is as open as its file."""
    before = os.umask(0o077)
    try:
        yield
    finally:
        os.umask(before)


def _in_use(endpoint: str) -> SupervisorError:
    holder = _listener(*tcp_address(endpoint)) if is_tcp(endpoint) else None
    return SupervisorError(
        f"{endpoint} is in use",
        why=f"{holder} listens there" if holder else "an unknown process listens there",
        try_=(
            "stop that process",
            suggest("cluster up --transport ipc")
            + "  (a cluster without ports, under another name)",
        ),
        exit_code=EXIT_LOCKED,
    )


def _listener(host: str, port: int) -> str | None:
    """Return "pid 123 (name)" of the process that listens on the port, None if unknown.

    Other users' sockets have no pid unless we are privileged.
    """
    import psutil  # only this error needs it, and it would slow down every start

    from zraft.system.portable import read_name

    try:
        connections = psutil.net_connections("tcp")
    except psutil.AccessDenied:  # macOS shows them only to root
        return None
    for one in connections:
        if one.status != psutil.CONN_LISTEN or one.pid is None or not one.laddr:
            continue
        if one.laddr.port == port and _collide(host, one.laddr.ip):
            return f"pid {one.pid} ({read_name(one.pid)})"
    return None


def _collide(host: str, other: str) -> bool:
    """Return whether sockets at two addresses cannot share a port."""
    from ipaddress import IPv6Address, ip_address

    if {host, other} & {"*", "::"}:
        return True
    ours, theirs = (
        (one.ipv4_mapped or one) if isinstance(one, IPv6Address) else one  # Java listens that way
        for one in (ip_address(host), ip_address(other))
    )
    is_wildcard = ours.is_unspecified or theirs.is_unspecified
    return ours == theirs or (is_wildcard and ours.version == theirs.version)
