"""Connections that nobody should believe, made from a machine with a client's key.

    python strangers.py COUNT DIRECTORY         DIRECTORY: the context that `cluster use` made

It makes COUNT connections to the ports of all members, in turn of each kind: noise, no encryption,
an unknown key, a wrong key of the server, a client's key where only members speak, and a recorded
connection that is played again. Whoever can, sends a vote in the name of another member.

The recorded connection increments the key `replayed`, once.
"""

import contextlib
import random
import selectors
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import zmq

from zraft import clock
from zraft.core.messages import RequestVote
from zraft.machine.kv.commands import encode_incr
from zraft.protocol import wire
from zraft.protocol.client import Consistency, Flag, Request
from zraft.topology.addresses import (
    ENDPOINT_KINDS,
    KnownMembers,
    NodeAddress,
    read_known,
    split_endpoint,
)
from zraft.topology.keys import KeyPair, new_key_pair, read_key_pair
from zraft.transport.tcp import connect

AT_ONCE = 50
LASTS_MS = 100  # a connection; a handshake takes 5 ms
FUTURE = 2**31  # an incarnation that makes the real member leave, if anybody believes it


class Stranger:
    """See the module."""

    def __init__(self, directory: Path) -> None:
        """Read what a client knows of the cluster."""
        known = read_known(directory)
        assert known is not None, f"{directory} is not a context"
        self._known: KnownMembers = known
        self._cluster = int(known.cluster_id, 16).to_bytes(8, "big")
        self._own = read_key_pair(directory)
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._rng = random.Random(1)
        self._recorded = b""
        self._kinds: list[Callable[[str], contextlib.AbstractContextManager[object]]] = [
            self._noise,
            self._unencrypted,
            self._unknown,
            self._mistaken,
            self._client,
            self._replay,
        ]

    def run(self, count: int) -> None:
        """Make the connections, some at a time."""
        endpoints = [
            NodeAddress.parse(member.address).endpoint(kind, member.key)
            for member in self._known.members
            for kind in ENDPOINT_KINDS
        ]
        self._recorded = self._record(endpoints[ENDPOINT_KINDS.index("client")])
        for first in range(0, count, AT_ONCE):
            with contextlib.ExitStack() as stack:
                for number in range(first, min(count, first + AT_ONCE)):
                    make = self._kinds[number % len(self._kinds)]
                    stack.enter_context(make(self._rng.choice(endpoints)))
                clock.pause(LASTS_MS)
        self._context.destroy(linger=0)

    def _noise(self, endpoint: str) -> contextlib.AbstractContextManager[object]:
        return raw(endpoint, self._rng.randbytes(500))

    def _replay(self, endpoint: str) -> contextlib.AbstractContextManager[object]:
        return raw(endpoint, self._recorded)

    def _unencrypted(self, endpoint: str) -> contextlib.AbstractContextManager[object]:
        dealer = self._context.socket(zmq.DEALER)
        dealer.connect(split_endpoint(endpoint)[0])
        return self._speaking(dealer)

    def _unknown(self, endpoint: str) -> contextlib.AbstractContextManager[object]:
        return self._encrypted(endpoint, new_key_pair())

    def _mistaken(self, endpoint: str) -> contextlib.AbstractContextManager[object]:
        place, _ = split_endpoint(endpoint)
        return self._encrypted(f"{place}/{new_key_pair().public.hex()}", self._own)

    def _client(self, endpoint: str) -> contextlib.AbstractContextManager[object]:
        return self._encrypted(endpoint, self._own)

    def _encrypted(self, endpoint: str, keys: KeyPair) -> contextlib.AbstractContextManager[object]:
        dealer = self._context.socket(zmq.DEALER)
        connect(dealer, endpoint, keys)
        return self._speaking(dealer)

    @contextlib.contextmanager
    def _speaking(self, dealer: zmq.Socket[bytes]) -> Iterator[None]:
        """Send a vote in the name of each member to each other one, over this connection."""
        members = [int(member.member_id, 16) for member in self._known.members]
        for src in members:
            for dst in members:
                dealer.send(
                    wire.encode_message(
                        RequestVote(src, dst, 1_000, False, 1, 1_000, 1_000),
                        lane=0,
                        cluster=self._cluster,
                        incarnation=FUTURE,
                        epoch=1,
                        seq=1,
                        heard=0,
                    )
                )
        try:
            yield
        finally:
            dealer.close(linger=0)

    def _record(self, endpoint: str) -> bytes:
        """Return what a client sends over the wire to increment a key, handshake included."""
        place, key = split_endpoint(endpoint)
        sent = bytearray()
        dealer = self._context.socket(zmq.DEALER)
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            selectors.DefaultSelector() as selector,
        ):
            port = listener.getsockname()[1]
            connect(dealer, f"tcp://127.0.0.1:{port}/{key}", self._own)
            body = encode_incr(b"replayed", 1)
            request = Request(1, 0, 0, 0, 5_000, Consistency.WRITE, Flag.NONE, body)
            dealer.send(wire.encode_requests(self._cluster, [request]))
            near, _ = listener.accept()
            with near, socket.create_connection(host_and_port(place)) as far:
                selector.register(near, selectors.EVENT_READ, far)
                selector.register(far, selectors.EVENT_READ, near)
                while not dealer.poll(0):
                    for ready, _ in selector.select(0.1):
                        data = near.recv(65_536) if ready.data is far else far.recv(65_536)
                        ready.data.sendall(data)
                        sent += data if ready.data is far else b""
        dealer.close(linger=0)
        return bytes(sent)


@contextlib.contextmanager
def raw(endpoint: str, data: bytes) -> Iterator[None]:
    """Send these bytes over a plain TCP connection."""
    place, _ = split_endpoint(endpoint)
    with socket.create_connection(host_and_port(place), timeout=5) as made:
        with contextlib.suppress(ConnectionError):  # thrown out after the first bytes
            made.sendall(data)
        yield


def host_and_port(place: str) -> tuple[str, int]:
    """Return where a socket listens, as `socket` wants it."""
    host, _, port = place.removeprefix("tcp://").rpartition(":")
    return host, int(port)


if __name__ == "__main__":
    Stranger(Path(sys.argv[2])).run(int(sys.argv[1]))
