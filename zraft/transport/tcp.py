"""The options of every tcp socket: CURVE encryption, keep-alive and timeouts.

tcp always uses CURVE, even on loopback. The listening side authenticates with its host's key, and
libzmq passes the other side's key to the `Gate`. The connecting side requires the key that
the endpoint names (see `zraft.topology.addresses`). ipc sockets rely on file permissions instead.
"""

import zmq

from zraft.advice import suggest
from zraft.errors import ConfigError, Unavailable
from zraft.topology.addresses import split_endpoint
from zraft.topology.hostnames import is_ip_address
from zraft.topology.keys import KeyPair
from zraft.transport.probe import tcp_address

ZAP_DOMAIN = b"zraft"
PEER_DOMAIN = b"zraft.peers"  # of the sockets for lanes; only the local ZAP handler sees it
ENCRYPTION_BYTES = 33  # what CURVE adds to a frame
CONNECT_MS = 1000  # the kernel's default is minutes
SOCKET_BUFFER_BYTES = 256 << 10  # bounds what the kernel holds for a stopped process
_SRCFD = int(zmq.SRCFD)


def is_tcp(endpoint: str) -> bool:
    """Return whether an endpoint is a tcp one, and needs keys."""
    return endpoint.startswith("tcp:")


def is_unresolved(endpoint: str) -> bool:
    """Return whether an endpoint has a host name instead of an IP address."""
    return is_tcp(endpoint) and not is_ip_address(tcp_address(endpoint)[0])


def before_bind(router: zmq.Socket[bytes], endpoint: str, keys: KeyPair, domain: bytes) -> None:
    """Prepare a socket to listen on tcp. Its context needs a `Gate` to accept connections."""
    _prepare(router, endpoint)
    router.set(zmq.CURVE_SERVER, 1)
    router.set(zmq.CURVE_SECRETKEY, keys.secret)
    router.set(zmq.ZAP_DOMAIN, domain)
    router.set(zmq.ZAP_ENFORCE_DOMAIN, 1)


def connect(dealer: zmq.Socket[bytes], endpoint: str, keys: KeyPair | None) -> None:
    """Start connecting; over tcp, authenticate with `keys` and require the endpoint's key.

    Raises:
        ConfigError: the endpoint is a tcp one, and its key or ours is missing.
        Unavailable: its host name is unresolved. libzmq must never resolve one itself.
    """
    address, key = split_endpoint(endpoint)
    if is_tcp(endpoint):
        if is_unresolved(endpoint):
            raise Unavailable(f"cannot resolve {address}", why="the DNS lookup returned no address")
        if not key or keys is None:
            raise ConfigError(
                f"{address} cannot be reached without keys",
                why="tcp is always encrypted, and both sides prove who they are",
                try_=suggest("key add NAME")
                + " on a host of the cluster gives another machine access",
            )
        _prepare(dealer, endpoint)
        dealer.set(zmq.CONNECT_TIMEOUT, CONNECT_MS)
        dealer.set(zmq.CURVE_SERVERKEY, bytes.fromhex(key))
        dealer.set(zmq.CURVE_PUBLICKEY, keys.public)
        dealer.set(zmq.CURVE_SECRETKEY, keys.secret)
    dealer.connect(address)


def receive(router: zmq.Socket[bytes]) -> tuple[list[bytes], bytes]:
    """Return the frames of a message that came over tcp, and the key of its sender. Never blocks.

    The key comes with every message: it is not remembered by the connection's id, because clients
    can choose one that a member had before.

    Raises:
        zmq.Again: there is none.
    """
    return receive_with_descriptor(router)[:2]


def receive_with_descriptor(router: zmq.Socket[bytes]) -> tuple[list[bytes], bytes, int]:
    """Return what `receive` does, and the descriptor of the connection."""
    parts = [router.recv(zmq.NOBLOCK)]
    frame = router.recv(copy=False)  # a copy would lose the User-Id property
    parts.append(frame.bytes)
    if frame.more:
        parts += router.recv_multipart()
    return parts, bytes.fromhex(str(frame.get("User-Id"))), int(frame.get(_SRCFD))


def _prepare(socket: zmq.Socket[bytes], endpoint: str) -> None:
    """Set what both sides need: keep-alive, bounded buffers and bounded retransmission."""
    if "[" in endpoint or "*" in endpoint:
        socket.set(zmq.IPV6, 1)
    max_frame_bytes = int(socket.get(zmq.MAXMSGSIZE))
    if max_frame_bytes > 0:  # libzmq applies the limit to the encrypted frame
        socket.set(zmq.MAXMSGSIZE, max_frame_bytes + ENCRYPTION_BYTES)
    socket.set(zmq.TCP_KEEPALIVE, 1)
    socket.set(zmq.TCP_KEEPALIVE_IDLE, 10)
    socket.set(zmq.TCP_KEEPALIVE_INTVL, 5)
    socket.set(zmq.TCP_KEEPALIVE_CNT, 3)
    socket.set(zmq.TCP_MAXRT, 5000)
    socket.set(zmq.SNDBUF, SOCKET_BUFFER_BYTES)
    socket.set(zmq.RCVBUF, SOCKET_BUFFER_BYTES)
