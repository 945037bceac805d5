"""The ZAP handler, which authenticates tcp connections in the loop of the listening process.

For each connection that completes the CURVE handshake, libzmq sends a request to an inproc socket
(ZAP, ZeroMQ RFC 27). No connection is accepted without a reply. The replies:

    200  the key has a role
    300  unknown, perhaps not yet: the other side tries again after the time for a handshake (2 s),
         and may have joined by then
    400  revoked: the other side gives up

The permissions of a connected key are checked per message: see `Access`. So a revocation takes
effect immediately, although the key's connections stay open.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

import zmq

from zraft.core.model import MemberId
from zraft.topology.keys import KeyPair, Role

ENDPOINT = "inproc://zeromq.zap.01"  # fixed by the ZAP specification
MAX_ANSWERS = 16  # per turn: a flood of connections must not starve the loop
UNKNOWN_KEY = "unknown_key"
REVOKED_KEY = "revoked_key"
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


class ZapHandler:
    """The ZAP handler of one context. Create it before binding any tcp endpoint there."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        access: Access,
        refused: Callable[[str], None],
    ) -> None:
        """Bind the ZAP socket. `refused` is called with the reason for each rejection."""
        self._access = access
        self._refused = refused
        self.socket = context.socket(zmq.REP)
        self.socket.set(zmq.LINGER, 0)
        self.socket.bind(ENDPOINT)

    def answer(self) -> None:
        """Answer up to `MAX_ANSWERS` pending ZAP requests."""
        for _ in range(MAX_ANSWERS):
            try:
                parts = self.socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            version, request_id = parts[:2]
            status, text, user = b"400", b"only CURVE", b""
            if len(parts) == _CURVE_REQUEST_PARTS:
                status, text, user = self._decide(parts[-1])
            self.socket.send_multipart((version, request_id, status, text, user, b""))

    def _decide(self, key: bytes) -> tuple[bytes, bytes, bytes]:
        """Return the status, its text, and the User-Id that `tcp.receive` reads."""
        if self._access.role_of(key) is not None:
            return b"200", b"", key.hex().encode()
        is_revoked = self._access.is_revoked(key)
        self._refused(REVOKED_KEY if is_revoked else UNKNOWN_KEY)
        return (b"400", b"revoked", b"") if is_revoked else (b"300", b"unknown", b"")

    def close(self) -> None:
        """Close the ZAP socket; no new connection is accepted afterwards."""
        self.socket.close(0)
