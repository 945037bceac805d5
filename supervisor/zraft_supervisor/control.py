"""The supervisor's control socket: bytes in, requests out to the loop.

It is one ROUTER on ipc, in a directory that only the user can open. If other hosts reach this one,
their requests come through a `Door` beside it. What does not decode is answered with a
ControlFailure and never raises. Answers to clients that have left are dropped.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

import msgspec
import zmq

from zraft import clock
from zraft.errors import EXIT_LOCKED, ControlError, SupervisorError
from zraft.protocol.supervisor import STOPPING, SupervisorReply, SupervisorRequest
from zraft.topology.keys import Role
from zraft.transport.bind import make_router
from zraft.transport.control import failure_of
from zraft.transport.listeners import Listeners
from zraft_supervisor.listener import Door, check_role

MAX_REQUESTS = 64  # a turn
MAX_FRAME_BYTES = 1 << 20
LINGER_MS = 500  # the last answer is on its way when the supervisor ends


class Asker(NamedTuple):
    """Whom to answer: a connection, and the socket that it belongs to."""

    router: zmq.Socket[bytes]
    identity: bytes


class ControlSocket:
    """See the module."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        endpoint: str,
        door: Door,
        listeners: Listeners,
    ) -> None:
        """Bind. StorageError or SupervisorError when that is impossible."""
        self.endpoint = endpoint
        self.router = make_router(
            context,
            endpoint,
            max_frame_bytes=MAX_FRAME_BYTES,
            mandatory=True,
            now_ms=clock.now_ms,
            listeners=listeners,
            for_clients=True,
        )
        self.door = door
        self._decoder: msgspec.json.Decoder[SupervisorRequest] = msgspec.json.Decoder(
            SupervisorRequest
        )
        self._encoder = msgspec.json.Encoder()

    def receive(self) -> Iterator[tuple[Asker, SupervisorRequest]]:
        """Yield who asks and what, at most `MAX_REQUESTS` a socket; refuse what may not be."""
        for _ in range(MAX_REQUESTS):
            try:
                parts = self.router.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                break
            if len(parts) == 2:
                yield from self._decode(Asker(self.router, parts[0]), parts[1], Role.HOST)
        for identity, body, role in islice(self.door.receive(), MAX_REQUESTS):
            assert self.door.router is not None, "it is open"
            yield from self._decode(Asker(self.door.router, identity), body, role)

    def _decode(
        self, asker: Asker, body: bytes, role: Role | None
    ) -> Iterator[tuple[Asker, SupervisorRequest]]:
        try:
            request = self._decoder.decode(body)
            check_role(role, request)
        except ControlError as error:
            self.send(asker, failure_of(error))
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            why = str(error) if isinstance(error, msgspec.ValidationError) else ""
            self.send(asker, failure_of(ControlError("not a request", why=why[:200])))
        else:
            yield asker, request

    def send(self, asker: Asker, reply: SupervisorReply) -> None:
        """Answer; nothing happens when nobody is there any more."""
        if asker.router.closed:  # this host has another address since then
            return
        body = self._encoder.encode(reply)
        try:
            asker.router.send_multipart((asker.identity, body), zmq.NOBLOCK)
        except zmq.ZMQError as error:
            if error.errno not in {zmq.EHOSTUNREACH, zmq.EAGAIN}:
                raise

    def close(self) -> None:
        """Close the sockets after the last answers have left."""
        self.door.close(LINGER_MS)
        self.router.close(LINGER_MS)


def stopped_meanwhile(name: str) -> SupervisorError:
    """Return the error for a request that was under way when somebody stopped the cluster."""
    return SupervisorError(
        f'cluster "{name}" was stopped in the meantime',
        why="somebody ran: zraft cluster down",
        try_=f"zraft cluster up -C {name}",
        exit_code=EXIT_LOCKED,
    )


def stopping(name: str) -> SupervisorError:
    """Return the error for a request to a cluster that is being stopped."""
    error = SupervisorError(
        f'cluster "{name}" is being stopped', try_="again in a moment", exit_code=EXIT_LOCKED
    )
    error.code = STOPPING  # type: ignore[misc]  # whoever asked may wait and start a new one
    return error
