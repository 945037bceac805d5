"""The supervisor's port for other hosts: one ROUTER on tcp, which answers who has a key.

    this host's key, and those of the members' hosts     everything
    administrators                                        everything
    invitations                                           asking to join, nothing else

Before the first node of a host speaks, the supervisor calls itself at the address that the others
know. If somebody else answers there, this directory is a copy of another host's, or the address is
wrong; two processes with one identity would harm the cluster more than one that is missing.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import msgspec
import zmq

from zraft import clock
from zraft._version import __version__
from zraft.core.model import MemberId
from zraft.errors import EXIT_LOCKED, ControlError, StorageError, SupervisorError
from zraft.protocol.supervisor import AskToJoin, Hello, HelloReply
from zraft.topology.addresses import KNOWN_FILE, Known, read_known, split_endpoint, tcp_endpoint
from zraft.topology.hostnames import is_number, read_numbers
from zraft.topology.keys import KeyPair, Role
from zraft.transport.bind import make_router
from zraft.transport.gate import Gate
from zraft.transport.listeners import Listeners
from zraft.transport.probe import tcp_address
from zraft.transport.tcp import connect, leads_nowhere, receive

MAX_FRAME_BYTES = 64 << 10
CALL_MS = 2_000
Frames = tuple[bytes, bytes, Role | None]  # connection, request, and what the sender may do


class CopiedHostError(SupervisorError):
    """Another process has this host's key and answers at its address: this directory is a copy."""


class KnownKeys:
    """`gate.Access` of a supervisor: what this host's nodes wrote into `known.json`."""

    def __init__(self, directory: Path) -> None:
        """`directory`: of the cluster."""
        self.host_key = b""  # this host's public key, known before the log says anything
        self._directory = directory
        self._stamp = (0, 0)
        self._known: Known | None = None

    def role_of(self, key: bytes) -> Role | None:
        """Return what a key may do; None if it is unknown or revoked."""
        if key == self.host_key:
            return Role.HOST
        known, text = self.known(), key.hex()
        if known is None:
            return None
        if any(member.key == text for member in known.members):
            return Role.HOST
        roles = (one.role for one in known.keys if one.key == text)
        return next((Role(role) for role in roles if role in {*Role}), None)  # or a newer version's

    def is_revoked(self, key: bytes) -> bool:  # a revoked key is unknown here: the same refusal
        """Return whether a key had a role and will never have one again."""
        return False

    def key_of(self, member: MemberId) -> bytes:
        """Return the key of a member's host; empty if it is not known."""
        known = self.known()
        members = known.members if known is not None else []
        return next((bytes.fromhex(m.key) for m in members if int(m.member_id, 16) == member), b"")

    def known(self) -> Known | None:
        """Return the file's content, read again only when there is another file."""
        try:
            seen = (self._directory / KNOWN_FILE).stat()
        except FileNotFoundError:
            return None
        stamp = (seen.st_ino, seen.st_mtime_ns)
        if stamp != self._stamp:
            self._known, self._stamp = read_known(self._directory), stamp
        return self._known


class Door:
    """See the module. It is shut at first; close it before its context."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: zmq.Poller,
        directory: Path,
        listeners: Listeners,
    ) -> None:
        """Listen to nobody yet.

        Args:
            context: of the supervisor.
            poller: of its loop.
            directory: of the cluster.
            listeners: of the supervisor; they limit the connections.
        """
        self.endpoint = ""  # where others reach it, with its key; empty while it is shut
        self.router: zmq.Socket[bytes] | None = None
        self._context = context
        self._poller = poller
        self._directory = directory
        self._listeners = listeners
        self._access = KnownKeys(directory)
        self._gate: Gate | None = None
        self._early: list[Frames] = []  # what came while we called ourselves

    def known_hosts(self) -> list[str]:
        """Return the names or numbers of all hosts that are known."""
        known = self._access.known()
        return [] if known is None else [member.host for member in known.members]

    def open(
        self, endpoint: str, keys: KeyPair, greeting: HelloReply | None, bound: str = ""
    ) -> None:
        """Listen. With a `greeting`, call our own address, and return when the call has come in.

        Args:
            endpoint: where the others reach this host, with its key.
            keys: of this host.
            greeting: what this supervisor answers to `Hello`; its `life` is nobody else's.
            bound: where to listen, if that is another address.

        Raises:
            CopiedHostError: somebody else answers (exit 75).
            SupervisorError: the port is in use, or nobody answers (exit 75). If we have a name, it
                may still lead to an old number, so silence is no reason.
            StorageError: this machine does not have the address, and nobody else has it.
        """
        self.shut()
        self._access.host_key = keys.public
        if self._gate is None:
            self._gate = Gate(self._context, self._access, _ignore)
            self._poller.register(self._gate.socket, zmq.POLLIN)
        try:
            router = make_router(
                self._context,
                bound or endpoint,
                max_frame_bytes=MAX_FRAME_BYTES,
                mandatory=True,
                now_ms=clock.now_ms,
                keys=keys,
                listeners=self._listeners,
            )
        except (SupervisorError, StorageError):
            if self._call(endpoint, keys, None) is not None:
                raise _somebody_else(endpoint) from None
            raise
        self._poller.register(router, zmq.POLLIN)
        self.router, self.endpoint = router, endpoint
        if greeting is None:
            return
        reply = self._call(endpoint, keys, greeting)
        if reply is None and is_number(tcp_address(endpoint)[0]):
            self.shut()
            raise _nobody(endpoint)
        if reply is not None and reply.life != greeting.life:
            self.shut()
            raise _somebody_else(endpoint)

    def receive(self) -> Iterator[Frames]:
        """Let in who waits, and yield what was asked."""
        if self._gate is None or self.router is None:
            return
        self._gate.answer()
        while self._early:
            yield self._early.pop(0)
        while True:
            try:
                parts, key = receive(self.router)
            except zmq.Again:
                return
            if len(parts) == 2:
                yield parts[0], parts[1], self._access.role_of(key)

    def _call(self, endpoint: str, keys: KeyPair, greeting: HelloReply | None) -> HelloReply | None:
        """Greet whoever is at an endpoint, which may be us; return the answer, None without one."""
        host, port = tcp_address(endpoint)
        number = read_numbers(self._directory).get(host, host)
        endpoint = tcp_endpoint(number, port, split_endpoint(endpoint)[1])
        if leads_nowhere(endpoint):
            return None
        dealer = self._context.socket(zmq.DEALER)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.RECONNECT_IVL, 25)
        poller = zmq.Poller()
        poller.register(dealer, zmq.POLLIN)
        if self.router is not None and self._gate is not None:
            poller.register(self.router, zmq.POLLIN)
            poller.register(self._gate.socket, zmq.POLLIN)
            poller.register(self._listeners[self.router].monitor, zmq.POLLIN)
        deadline_ms = clock.now_ms() + CALL_MS
        try:
            connect(dealer, endpoint, keys)
            dealer.send(msgspec.json.encode(Hello(__version__)), zmq.NOBLOCK)
            while (left_ms := deadline_ms - clock.now_ms()) > 0:
                poller.poll(left_ms)
                self._listeners.update()
                if greeting is not None:
                    self._answer_calls(greeting)
                with contextlib.suppress(zmq.Again):
                    return msgspec.json.decode(dealer.recv(zmq.NOBLOCK), type=HelloReply)
        finally:
            dealer.close(0)
        return None

    def _answer_calls(self, greeting: HelloReply) -> None:
        """Answer greetings; keep everything else for later."""
        early, self._early = self._early, []
        for identity, body, role in [*early, *self.receive()]:
            try:
                msgspec.json.decode(body, type=Hello)
            except (msgspec.MsgspecError, ValueError):
                self._early.append((identity, body, role))
            else:
                if role is not None and self.router is not None:
                    with contextlib.suppress(zmq.ZMQError):  # whoever called has hung up
                        answer = msgspec.json.encode(greeting)
                        self.router.send_multipart((identity, answer), zmq.NOBLOCK)

    def shut(self, linger_ms: int = 0) -> None:
        """Stop listening; the last answers may take `linger_ms` to leave."""
        if self.router is not None:
            self._poller.unregister(self.router)
            self._listeners.remove(self.router)
            self.router.close(linger_ms)
        self.router, self.endpoint = None, ""

    def close(self, linger_ms: int) -> None:
        """Shut it for good."""
        self.shut(linger_ms)
        if self._gate is not None:
            self._poller.unregister(self._gate.socket)
            self._gate.close()


def _ignore(_why: str) -> None:
    """Count no strangers: those who come here try the nodes as well, and they count."""


def check_role(role: Role | None, request: object) -> None:
    """Refuse a request that a key's role does not cover: ControlError (exit 2)."""
    if role in {Role.HOST, Role.ADMIN} or (role is Role.JOIN and isinstance(request, AskToJoin)):
        return
    raise ControlError(
        "this key may not do that",
        why=f"its role is {role}" if role is not None else "it is unknown here, or was revoked",
        try_="on a host of the cluster: zraft key add NAME --role admin",
    )


def _nobody(endpoint: str) -> SupervisorError:
    place, _ = split_endpoint(endpoint)
    return SupervisorError(
        f"this host does not reach itself at {place}",
        why="a firewall is in between, or the address belongs to another machine;"
        " the others would not reach it either",
        try_=("open that port", "zraft cluster up --host ADDRESS    with an address that works"),
        exit_code=EXIT_LOCKED,
    )


def _somebody_else(endpoint: str) -> CopiedHostError:
    place, _ = split_endpoint(endpoint)
    return CopiedHostError(
        f"{place} is somebody else: is this a copy?",
        why="another process has this host's key and answers at its address",
        try_=(
            "delete this directory, if it was copied from there; the original serves on",
            "zraft cluster join CODE    makes this machine a host of its own",
        ),
        exit_code=EXIT_LOCKED,
    )
