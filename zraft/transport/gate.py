"""Who may connect over tcp: answers libzmq's questions, in the loop of the process that binds.

libzmq asks for each connection that has proved a key, through a socket of its own (ZAP, ZeroMQ RFC
27). As long as nobody answers, nobody gets in. The answers:

    200  the key has a role
    300  unknown, perhaps not yet: the other side tries again after the time for a handshake (2 s),
         and may have joined by then
    400  revoked: it gives up

What a key may do once it is connected is checked per message: see `Access`. So a key that is
revoked is out at once, although its connections still stand.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

import zmq

from zraft.core.model import MemberId
from zraft.topology.keys import KeyPair, Role

ENDPOINT = "inproc://zeromq.zap.01"  # where libzmq asks
MAX_ANSWERS = 16  # per turn: a flood of connections must not keep the loop from its work
UNKNOWN_KEY = "unknown_key"
REVOKED_KEY = "revoked_key"
_CURVE_REQUEST_PARTS = 7  # version, id, domain, address, routing id, mechanism, key


class Access(Protocol):
    """Whose keys are whose, as this process knows now; asked for every message."""

    def role_of(self, key: bytes) -> Role | None:
        """Return what a key may do; None if it is unknown or revoked."""
        ...

    def is_revoked(self, key: bytes) -> bool:
        """Return whether a key had a role and will never have one again."""
        ...

    def key_of(self, member: MemberId) -> bytes:
        """Return the key of a member's host; empty if it is not known."""
        ...


class Trust(NamedTuple):
    """What sockets need to bind and connect over tcp: our own keys, and who may talk to us."""

    keys: KeyPair
    access: Access


class Gate:
    """See the module. One per context; make it before anything binds a tcp endpoint there."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        access: Access,
        refused: Callable[[str], None],
    ) -> None:
        """Begin to listen. `refused` is told why somebody was not let in."""
        self._access = access
        self._refused = refused
        self.socket = context.socket(zmq.REP)
        self.socket.set(zmq.LINGER, 0)
        self.socket.bind(ENDPOINT)

    def answer(self) -> None:
        """Decide about those who wait, as many as a turn allows."""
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
        """Return status, reason, and the name of the key's owner in `tcp.receive`."""
        if self._access.role_of(key) is not None:
            return b"200", b"", key.hex().encode()
        is_revoked = self._access.is_revoked(key)
        self._refused(REVOKED_KEY if is_revoked else UNKNOWN_KEY)
        return (b"400", b"revoked", b"") if is_revoked else (b"300", b"unknown", b"")

    def close(self) -> None:
        """Stop answering: from now on nobody gets in."""
        self.socket.close(0)
