"""The supervisor's control socket: decodes requests and sends replies.

It is one ROUTER on ipc, in a directory that only the user can open. Requests from other hosts
arrive through a `TcpListener`. A request that cannot be decoded gets a ControlFailure and never
raises. Replies to disconnected clients are dropped.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

import msgspec
import zmq

from zraft import clock
from zraft.advice import suggest
from zraft.errors import EXIT_LOCKED, ControlError, SupervisorError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import STOPPING, SupervisorReply, SupervisorRequest
from zraft.topology.keys import Role
from zraft.transport.bind import make_router
from zraft.transport.listeners import Listeners
from zraft_supervisor.listener import TcpListener, check_role

MAX_REQUESTS = 64  # per turn
MAX_FRAME_BYTES = 1 << 20
LINGER_MS = 500  # lets the last reply leave when the supervisor exits


class Requester(NamedTuple):
    """The destination of a reply: a ROUTER socket and a connection's identity on it."""

    router: zmq.Socket[bytes]
    identity: bytes


class ControlSocket:
    """Receives control requests over ipc and TCP, and sends the replies."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        endpoint: str,
        listener: TcpListener,
        listeners: Listeners,
    ) -> None:
        """Bind the ipc socket. Raises StorageError or SupervisorError on failure."""
        self.endpoint = endpoint
        self.router = make_router(
            context,
            endpoint,
            max_frame_bytes=MAX_FRAME_BYTES,
            mandatory=True,
            now_ms=clock.now_ms,
            listeners=listeners,
            share=listeners.budget.clients,
        )
        self.listener = listener
        self._decoder: msgspec.json.Decoder[SupervisorRequest] = msgspec.json.Decoder(
            SupervisorRequest
        )
        self._encoder = msgspec.json.Encoder()

    def receive(self) -> Iterator[tuple[Requester, SupervisorRequest]]:
        """Yield (requester, request), at most `MAX_REQUESTS` per socket; reject invalid ones."""
        for _ in range(MAX_REQUESTS):
            try:
                parts = self.router.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                break
            if len(parts) == 2:
                yield from self._decode(Requester(self.router, parts[0]), parts[1], Role.HOST)
        for identity, body, role in islice(self.listener.receive(), MAX_REQUESTS):
            assert self.listener.router is not None, "it is open"
            yield from self._decode(Requester(self.listener.router, identity), body, role)

    def _decode(
        self, requester: Requester, body: bytes, role: Role | None
    ) -> Iterator[tuple[Requester, SupervisorRequest]]:
        try:
            request = self._decoder.decode(body)
            check_role(role, request)
        except ControlError as error:
            self.send(requester, ControlFailure.of(error))
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            why = str(error) if isinstance(error, msgspec.ValidationError) else ""
            self.send(requester, ControlFailure.of(ControlError("not a request", why=why[:200])))
        else:
            yield requester, request

    def send(self, requester: Requester, reply: SupervisorReply) -> None:
        """Send a reply; drop it if the requester has disconnected."""
        if requester.router.closed:  # this host's address changed after the request
            return
        body = self._encoder.encode(reply)
        try:
            requester.router.send_multipart((requester.identity, body), zmq.NOBLOCK)
        except zmq.ZMQError as error:
            if error.errno not in {zmq.EHOSTUNREACH, zmq.EAGAIN}:
                raise

    def close(self) -> None:
        """Close the sockets after the last answers have left."""
        self.listener.close(LINGER_MS)
        self.router.close(LINGER_MS)


def stopped_meanwhile(name: str) -> SupervisorError:
    """Return the error for a request that was in progress when the cluster was stopped."""
    return SupervisorError(
        f'cluster "{name}" was stopped in the meantime',
        why="another command ran: zraft cluster down",
        try_=suggest("cluster up", cluster=name),
        exit_code=EXIT_LOCKED,
    )


def stopping(name: str) -> SupervisorError:
    """Return the error for a request to a cluster that is being stopped."""
    error = SupervisorError(
        f'cluster "{name}" is being stopped', try_="again in a moment", exit_code=EXIT_LOCKED
    )
    error.code = STOPPING  # type: ignore[misc]  # the caller may wait and start a new supervisor
    return error
