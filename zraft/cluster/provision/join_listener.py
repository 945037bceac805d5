"""The temporary listener on a new host's first port while it joins.

No supervisor or node runs here yet. But a cluster accepts a host only if it is reachable, so a
process has to answer at its address and prove its key. This one does, until a supervisor takes
over. It also connects to its own address: if another process answers, the address is wrong, or this
directory is a copy of another host's.
"""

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
from zraft.transport.gate import ZapHandler
from zraft.transport.listeners import Listeners, current_budget
from zraft.transport.poller import PlainPoller
from zraft.transport.tcp import connect

MAX_FRAME_BYTES = 64 << 10
POLL_MS = 100
_encoder = msgspec.json.Encoder()


class _Callers:
    """The listener's `gate.Access`: this host's key and those of the hosts that may connect."""

    def __init__(self, keys: set[bytes]) -> None:
        self._keys = keys

    def role_of(self, key: bytes) -> Role | None:
        return Role.HOST if key in self._keys else None

    def is_revoked(self, _key: bytes) -> bool:
        return False

    def key_of(self, _member: MemberId) -> bytes:
        return b""


class JoinListener:
    """Answers `Hello` for a joining host, and sends its requests. Use it as a context manager."""

    def __init__(
        self, host: str, port: int, keys: KeyPair, callers: Iterable[bytes], listen: str = ""
    ) -> None:
        """Listen.

        Args:
            host: the address at which others reach this machine.
            port: the first one of the cluster here.
            keys: of this host.
            callers: the public keys of the hosts that may connect.
            listen: the address to listen on, if it is another one.

        Raises:
            SupervisorError: the port is in use (exit 75).
            StorageError: this machine does not have the address.
        """
        self._keys = keys
        self._port = port
        self._received: set[str] = (
            set()
        )  # the version fields received; the self-check sends a nonce
        with interrupt_later():
            self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._zap = ZapHandler(self._context, _Callers({keys.public, *callers}), lambda _why: None)
        self._poller = PlainPoller()
        self._listeners = Listeners(current_budget(), self._poller, no_report, make_socket_dir)
        try:
            self._router = make_router(
                self._context,
                tcp_endpoint(listen or host, port),
                max_frame_bytes=MAX_FRAME_BYTES,
                mandatory=False,  # drop replies to peers that have disconnected
                now_ms=clock.now_ms,
                keys=keys,
                listeners=self._listeners,
            )
        except SupervisorError, StorageError:
            self._zap.close()
            self._context.term()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._listeners.close()
        self._router.close(0)
        self._zap.close()
        self._context.destroy(0)  # also a socket that an interrupt kept from being closed

    def reaches_itself(self, ip: str, timeout_ms: int) -> bool:
        """Connect to the advertised IP address; return whether that reaches this listener."""
        nonce = secrets.token_hex(8)
        endpoint = tcp_endpoint(ip, self._port, self._keys.public.hex())
        self.ask({endpoint: Hello(nonce)}, self._keys, timeout_ms)
        return nonce in self._received

    def ask(
        self,
        requests: Mapping[str, msgspec.Struct],
        keys: KeyPair,
        timeout_ms: int,
        *,
        give_up: Callable[[], bool] = lambda: False,
    ) -> dict[str, bytes]:
        """Send requests concurrently, using `keys`; return the replies that arrive in time.

        Returns early once `give_up` is true; it is polled at least every `POLL_MS`.
        """
        answers: dict[str, bytes] = {}
        with contextlib.ExitStack() as calls:
            waiting = {calls.enter_context(self._dial(target, keys)): target for target in requests}
            for dealer, endpoint in waiting.items():
                dealer.send(_encoder.encode(requests[endpoint]), zmq.NOBLOCK)
            deadline_ms = clock.now_ms() + timeout_ms
            while waiting and not give_up() and (left_ms := deadline_ms - clock.now_ms()) > 0:
                self.serve(min(left_ms, POLL_MS), [*waiting])
                for dealer in [*waiting]:
                    with contextlib.suppress(zmq.Again):
                        answers[waiting[dealer]] = dealer.recv(zmq.NOBLOCK)
                        del waiting[dealer]
        return answers

    def serve(self, wait_ms: int, wake: Sequence[zmq.Socket[bytes]] = ()) -> None:
        """Answer pending greetings, waiting up to `wait_ms` or until a `wake` socket is ready."""
        sockets = (self._router, self._zap.socket, *wake)
        for socket in sockets:
            self._poller.register(socket, zmq.POLLIN)
        self._poller.poll(wait_ms)
        for socket in sockets:
            self._poller.unregister(socket)
        self._listeners.update()
        self._zap.answer()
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
                    self._received.add(msgspec.json.decode(frames[-1], type=Hello).version)
                    self._router.send_multipart((caller, _encoder.encode(reply)), zmq.NOBLOCK)
