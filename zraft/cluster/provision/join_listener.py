"""The first port of a new host while it joins: it answers whoever calls, and calls others.

Nothing of the cluster runs here yet. But a cluster lets a host in only if others reach it, so
somebody has to answer at its address, and prove its key. That is this process, until a supervisor
takes over. It also calls itself: if somebody else answers, the address is wrong, or this directory
is a copy of another host's.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Self

import msgspec
import zmq

from zraft import clock
from zraft._version import __version__
from zraft.core.model import MemberId
from zraft.errors import StorageError, SupervisorError
from zraft.protocol.supervisor import SUPERVISOR_CONTROL_VERSION, Hello, HelloReply
from zraft.storage.base import no_report
from zraft.storage.private import make_socket_dir
from zraft.system.interrupts import interrupt_later
from zraft.topology.addresses import tcp_endpoint
from zraft.topology.keys import KeyPair, Role
from zraft.transport.bind import make_router
from zraft.transport.gate import Gate
from zraft.transport.listeners import Listeners, current_budget
from zraft.transport.tcp import connect

MAX_FRAME_BYTES = 64 << 10
LOOK_MS = 100
_encoder = msgspec.json.Encoder()


class _Callers:
    """`gate.Access`: this host itself, and those that may call it."""

    def __init__(self, keys: set[bytes]) -> None:
        self._keys = keys

    def role_of(self, key: bytes) -> Role | None:
        return Role.HOST if key in self._keys else None

    def is_revoked(self, _key: bytes) -> bool:
        return False

    def key_of(self, _member: MemberId) -> bytes:
        return b""


class Doorstep:
    """See the module. Use it in a `with` block, which ends all connections."""

    def __init__(
        self, host: str, port: int, keys: KeyPair, callers: Iterable[bytes], listen: str = ""
    ) -> None:
        """Listen.

        Args:
            host: the address at which others reach this machine.
            port: the first one of the cluster here.
            keys: of this host.
            callers: the public keys of the hosts that may call.
            listen: the address to listen on, if it is another one.

        Raises:
            SupervisorError: the port is in use (exit 75).
            StorageError: this machine does not have the address.
        """
        self._keys = keys
        self._port = port
        self._heard: set[str] = set()  # what callers said their version is
        with interrupt_later():
            self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._gate = Gate(self._context, _Callers({keys.public, *callers}), lambda _why: None)
        self._poller = zmq.Poller()
        self._listeners = Listeners(current_budget(), self._poller, no_report, make_socket_dir)
        try:
            self._router = make_router(
                self._context,
                tcp_endpoint(listen or host, port),
                max_frame_bytes=MAX_FRAME_BYTES,
                mandatory=False,  # a caller may have hung up: then its answer is dropped
                now_ms=clock.now_ms,
                keys=keys,
                listeners=self._listeners,
            )
        except (SupervisorError, StorageError):
            self._gate.close()
            self._context.term()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._listeners.close()
        self._router.close(0)
        self._gate.close()
        self._context.destroy(0)  # also a socket that an interrupt kept from being closed

    def reaches_itself(self, number: str, timeout_ms: int) -> bool:
        """Call the number that others call, and return whether the call came in here."""
        nonce = secrets.token_hex(8)
        endpoint = tcp_endpoint(number, self._port, self._keys.public.hex())
        self.ask({endpoint: Hello(nonce)}, self._keys, timeout_ms)
        return nonce in self._heard

    def ask(
        self,
        requests: Mapping[str, msgspec.Struct],
        keys: KeyPair,
        timeout_ms: int,
        *,
        give_up: Callable[[], bool] = lambda: False,
    ) -> dict[str, bytes]:
        """Ask several endpoints at once, with a key; return the answers that came in time.

        It returns early if `give_up`, which it calls at least every `LOOK_MS`, says so.
        """
        answers: dict[str, bytes] = {}
        with contextlib.ExitStack() as calls:
            waiting = {calls.enter_context(self._dial(place, keys)): place for place in requests}
            for dealer, endpoint in waiting.items():
                dealer.send(_encoder.encode(requests[endpoint]), zmq.NOBLOCK)
            deadline_ms = clock.now_ms() + timeout_ms
            while waiting and not give_up() and (left_ms := deadline_ms - clock.now_ms()) > 0:
                self.serve(min(left_ms, LOOK_MS), [*waiting])
                for dealer in [*waiting]:
                    with contextlib.suppress(zmq.Again):
                        answers[waiting[dealer]] = dealer.recv(zmq.NOBLOCK)
                        del waiting[dealer]
        return answers

    def serve(self, wait_ms: int, wake: Sequence[zmq.Socket[bytes]] = ()) -> None:
        """Answer whoever calls, and return after a while; sooner, if one of `wake` is ready."""
        sockets = (self._router, self._gate.socket, *wake)
        for socket in sockets:
            self._poller.register(socket, zmq.POLLIN)
        self._poller.poll(wait_ms)
        for socket in sockets:
            self._poller.unregister(socket)
        self._listeners.update()
        self._gate.answer()
        self._answer_callers()

    @contextlib.contextmanager
    def _dial(self, endpoint: str, keys: KeyPair) -> Iterator[zmq.Socket[bytes]]:
        with self._context.socket(zmq.DEALER) as dealer:
            dealer.set(zmq.LINGER, 0)
            dealer.set(zmq.RECONNECT_IVL, 25)
            connect(dealer, endpoint, keys)
            yield dealer

    def _answer_callers(self) -> None:
        reply = HelloReply(__version__, SUPERVISOR_CONTROL_VERSION, os.getpid(), directory="")
        with contextlib.suppress(zmq.Again):
            while True:
                caller, *frames = self._router.recv_multipart(zmq.NOBLOCK)
                with contextlib.suppress(msgspec.MsgspecError, ValueError):
                    self._heard.add(msgspec.json.decode(frames[-1], type=Hello).version)
                    self._router.send_multipart((caller, _encoder.encode(reply)), zmq.NOBLOCK)
