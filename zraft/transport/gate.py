"""The ZAP handler, which authenticates tcp connections in the loop of the listening process.

For each connection that completes the CURVE handshake, libzmq sends a request to an inproc socket
(ZAP, ZeroMQ RFC 27). No connection is accepted without a reply. The replies:

    200  the key has a role
    300  unknown, perhaps not yet: the other side tries again after the time for a handshake (2 s),
         and may have joined by then
    400  revoked: the other side gives up

The permissions of a connected key are checked per message: see `Access`. So a revocation takes
effect immediately, although the key's connections stay open.

A token (`zraft.node.discovery.restore_proofs`) gets 300 like any unknown key. libzmq asks only
after the other side has proved that it has the secret key, so the request alone delivers that
proof.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

import zmq

from zraft import clock
from zraft.core.model import MemberId
from zraft.topology.keys import KeyPair, Role
from zraft.transport.tcp import PEER_DOMAIN

ENDPOINT = "inproc://zeromq.zap.01"  # fixed by the ZAP specification
MAX_ANSWERS = 16  # per iteration: a flood of connections must not starve the loop
UNKNOWN_KEY = "unknown_key"
REVOKED_KEY = "revoked_key"
INSISTS_MS = 5000  # over two retries: a member that has just joined may be unknown for a moment
GONE_MS = 10_000  # a node that is refused tries again every few seconds
MAX_STRANGERS = 16
_CURVE_REQUEST_PARTS = 7  # version, id, domain, address, routing id, mechanism, key


class Access(Protocol):
    """This process's current table of CURVE keys and roles; consulted for every message."""

    def role_of(self, key: bytes) -> Role | None:
        """Return the role of a key; None if it is unknown or revoked."""
        ...

    def is_revoked(self, key: bytes) -> bool:
        """Return whether a key was revoked, which is permanent."""
        ...

    def key_of(self, member: MemberId) -> bytes:
        """Return the key of a member's host; empty if it is not known."""
        ...


class Credentials(NamedTuple):
    """The credentials of tcp sockets: our own key pair, and the table of authorized keys."""

    keys: KeyPair
    access: Access


class _Stranger(NamedTuple):
    """Where an unknown key came from, and when its attempts began and last came."""

    address: str
    first_ms: int
    last_ms: int


class ZapHandler:
    """The ZAP handler of one context. Create it before binding any tcp endpoint there."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        access: Access,
        refused: Callable[[str], None],
        is_token: Callable[[bytes], bool] = lambda _key: False,
        former_member: Callable[[bytes], str] = lambda _key: "",
    ) -> None:
        """Bind the ZAP socket. `refused` is called with the reason for each rejection.

        `former_member` returns the name of a removed member whose host had a key, or "".
        """
        self._former_member = former_member
        self._access = access
        self._refused = refused
        self._is_token = is_token
        self._strangers: dict[bytes, _Stranger] = {}  # the latest attempt last
        self._lanes_ms: dict[str, int] = {}  # when a member's lane last came from each address
        self.socket = context.socket(zmq.REP)
        self.socket.set(zmq.LINGER, 0)
        self.socket.bind(ENDPOINT)

    def answer(self) -> None:
        """Answer up to `MAX_ANSWERS` pending ZAP requests. Raises what `is_token` raises."""
        for _ in range(MAX_ANSWERS):
            try:
                parts = self.socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            version, request_id = parts[:2]
            status, text, user = b"400", b"only CURVE", b""
            if len(parts) == _CURVE_REQUEST_PARTS:
                address = parts[3].decode(errors="replace")
                status, text, user = self._decide(parts[-1], address)
                if parts[2] == PEER_DOMAIN and self._access.role_of(parts[-1]) is Role.HOST:
                    self._lanes_ms[address] = clock.now_ms()
            self.socket.send_multipart((version, request_id, status, text, user, b""))

    def _decide(self, key: bytes, address: str) -> tuple[bytes, bytes, bytes]:
        """Return the status, its text, and the User-Id that `tcp.receive` reads."""
        if self._access.role_of(key) is not None:
            self._strangers.pop(key, None)
            return b"200", b"", key.hex().encode()
        if self._access.is_revoked(key):
            self._refused(REVOKED_KEY)
            return b"400", b"revoked", b""
        if not self._is_token(key):
            self._refused(UNKNOWN_KEY)
            self._note_stranger(key, address, clock.now_ms())
        return b"300", b"unknown", b""

    def _note_stranger(self, key: bytes, address: str, now_ms: int) -> None:
        first_ms, earlier = now_ms, self._strangers.pop(key, None)
        if earlier is not None and now_ms - earlier.last_ms < GONE_MS:
            first_ms = earlier.first_ms
        self._strangers[key] = _Stranger(address, first_ms, now_ms)
        if len(self._strangers) > MAX_STRANGERS:
            del self._strangers[next(iter(self._strangers))]

    def strangers(self, now_ms: int) -> list[str]:
        """Return the IP addresses from which an unknown key keeps trying to connect."""
        keys = (key for key in self._insisting(now_ms) if not self._former_member(key))
        unknown = (self._strangers[key] for key in keys)
        return sorted({one.address for one in unknown if not self._may_be_token(one)})

    def _may_be_token(self, stranger: _Stranger) -> bool:
        """Return whether it came along with a member's lane.

        Until a member sees its lane connected, it also presents the token of this node's
        predecessor, which is unknown here. On busy hosts, that takes many retries.
        """
        lane_ms = self._lanes_ms.get(stranger.address)
        return lane_ms is not None and stranger.last_ms - lane_ms < GONE_MS

    def returned(self, now_ms: int) -> list[str]:
        """Return the names of the removed members whose hosts keep trying to connect."""
        return sorted({*map(self._former_member, self._insisting(now_ms))} - {""})

    def _insisting(self, now_ms: int) -> list[bytes]:
        return [
            key
            for key, stranger in self._strangers.items()
            if now_ms - stranger.last_ms < GONE_MS
            and stranger.last_ms - stranger.first_ms >= INSISTS_MS
        ]

    def close(self) -> None:
        """Close the ZAP socket; no new connection is accepted afterwards."""
        self.socket.close(0)
