"""The supervisor's TCP listener for other hosts: one ROUTER, authenticated with CURVE keys.

    this host's key, and those of the members' hosts     everything
    administrators                                        everything
    invitations                                           asking to join, nothing else

Before a host starts its first node, the supervisor connects to its own advertised address. If
another process answers, this directory is a copy of another host's, or the address is wrong. Two
processes with one identity would harm the cluster more than a missing one.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import msgspec
import zmq

from zraft import clock
from zraft._version import __version__
from zraft.advice import suggest
from zraft.core.model import MemberId
from zraft.errors import EXIT_LOCKED, ControlError, StorageError, SupervisorError
from zraft.protocol.supervisor import AskToJoin, Hello, HelloReply
from zraft.storage.files import OS_FILES, replace_file
from zraft.storage.private import disk_errors
from zraft.topology.addresses import (
    KNOWN_FILE,
    KnownMembers,
    read_known,
    split_endpoint,
    tcp_endpoint,
)
from zraft.topology.hostnames import is_ip_address, read_cached_ips
from zraft.topology.keys import KeyPair, Role
from zraft.topology.paths import MOVED_FILE
from zraft.transport.bind import make_router
from zraft.transport.gate import ZapHandler
from zraft.transport.listeners import Listeners
from zraft.transport.probe import tcp_address
from zraft.transport.tcp import connect, is_unresolved, receive

MAX_FRAME_BYTES = 64 << 10
HELLO_TIMEOUT_MS = 2_000
Frames = tuple[bytes, bytes, Role | None]  # connection, request, and the sender's role


class CopiedHostError(SupervisorError):
    """Another process has this host's key and answers at its address: this directory is a copy."""


class KnownKeys:
    """The supervisor's `gate.Access`: the keys that this host's nodes wrote to `known.json`."""

    def __init__(self, directory: Path) -> None:
        """`directory` is the cluster's directory."""
        self.host_key = b""  # this host's public key; valid before the log has any keys
        self._directory = directory
        self._stamp = (0, 0)
        self._known: KnownMembers | None = None

    def role_of(self, key: bytes) -> Role | None:
        """Return a key's role; None if it is unknown or revoked."""
        if key == self.host_key:
            return Role.HOST
        known, text = self.known(), key.hex()
        if known is None:
            return None
        if any(member.key == text for member in known.members):
            return Role.HOST
        roles = (one.role for one in known.keys if one.key == text)
        return next((Role(role) for role in roles if role in {*Role}), None)  # or a newer version's

    def is_revoked(self, key: bytes) -> bool:
        """Return False: here a revoked key is simply unknown, and is refused as such."""
        return False

    def key_of(self, member: MemberId) -> bytes:
        """Return the key of a member's host; empty if it is not known."""
        known = self.known()
        members = known.members if known is not None else []
        return next((bytes.fromhex(m.key) for m in members if int(m.member_id, 16) == member), b"")

    def known(self) -> KnownMembers | None:
        """Return the content of `known.json`, cached until the file is replaced."""
        try:
            seen = (self._directory / KNOWN_FILE).stat()
        except FileNotFoundError:
            return None
        stamp = (seen.st_ino, seen.st_mtime_ns)
        if stamp != self._stamp:
            self._known, self._stamp = read_known(self._directory), stamp
        return self._known


class TcpListener:
    """The TCP socket for requests from other hosts. Close it before its context."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: zmq.Poller,
        directory: Path,
        listeners: Listeners,
    ) -> None:
        """Create the listener unbound; `open` binds it. `listeners` limit the connections."""
        self.endpoint = ""  # the advertised endpoint with its key; empty while unbound
        self.is_unconfirmed = False  # its hostname did not lead here at the last self-check
        self.router: zmq.Socket[bytes] | None = None
        self._context = context
        self._poller = poller
        self._directory = directory
        self._listeners = listeners
        self._access = KnownKeys(directory)
        self._zap: ZapHandler | None = None
        self._early: list[Frames] = []  # requests received during the self-check

    @property
    def sockets(self) -> list[zmq.Socket[bytes]]:
        """What a loop must poll for other hosts to get an answer."""
        if self.router is None or self._zap is None:
            return []
        return [self.router, self._zap.socket, self._listeners[self.router].monitor]

    def known_hosts(self) -> list[str]:
        """Return the hostnames or IP addresses of all known hosts."""
        known = self._access.known()
        return [] if known is None else [member.host for member in known.members]

    def open(
        self, endpoint: str, keys: KeyPair, greeting: HelloReply | None, bound: str = ""
    ) -> None:
        """Bind. With a `greeting`, also check that the advertised address reaches this process.

        Args:
            endpoint: where the others reach this host, with its key.
            keys: of this host.
            greeting: this supervisor's reply to `Hello`; its `life` field is unique to it.
            bound: where to listen, if that is another address.

        Raises:
            CopiedHostError: another process answers (exit 75).
            SupervisorError: the port is in use, or nothing answers (exit 75). Silence is accepted
                for a hostname, which may still resolve to an old IP address.
            StorageError: the address is not local, and nothing answers there.
        """
        self.unbind()
        self._access.host_key = keys.public
        if self._zap is None:
            self._zap = ZapHandler(self._context, self._access, _ignore)
            self._poller.register(self._zap.socket, zmq.POLLIN)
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
        except SupervisorError, StorageError:
            if self._greet(endpoint, keys, None) is not None:
                raise _copied_host(endpoint) from None
            raise
        self._poller.register(router, zmq.POLLIN)
        self.router, self.endpoint = router, endpoint
        if greeting is None:
            return
        reply = self._greet(endpoint, keys, greeting)
        self.is_unconfirmed = reply is None
        if reply is None and is_ip_address(tcp_address(endpoint)[0]):
            self.unbind()
            raise _unreachable(endpoint)
        if reply is not None and reply.life != greeting.life:
            self.unbind()
            raise _copied_host(endpoint)

    def receive(self) -> Iterator[Frames]:
        """Authenticate pending connections, and yield the requests received."""
        if self._zap is None or self.router is None:
            return
        self._zap.answer()
        while self._early:
            yield self._early.pop(0)
        while True:
            try:
                parts, key = receive(self.router)
            except zmq.Again:
                return
            if len(parts) == 2:
                yield parts[0], parts[1], self._access.role_of(key)

    def _greet(
        self, endpoint: str, keys: KeyPair, greeting: HelloReply | None
    ) -> HelloReply | None:
        """Send `Hello` to an endpoint, possibly our own; return the reply, or None on timeout."""
        host, port = tcp_address(endpoint)
        ip = read_cached_ips(self._directory).get(host, host)
        endpoint = tcp_endpoint(ip, port, split_endpoint(endpoint)[1])
        if is_unresolved(endpoint):
            return None
        dealer = self._context.socket(zmq.DEALER)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.RECONNECT_IVL, 25)
        poller = zmq.Poller()
        poller.register(dealer, zmq.POLLIN)
        for socket in self.sockets:
            poller.register(socket, zmq.POLLIN)
        deadline_ms = clock.now_ms() + HELLO_TIMEOUT_MS
        try:
            connect(dealer, endpoint, keys)
            dealer.send(msgspec.json.encode(Hello(__version__)), zmq.NOBLOCK)
            while (left_ms := deadline_ms - clock.now_ms()) > 0:
                poller.poll(left_ms)
                self._listeners.update()
                if greeting is not None:
                    self._answer_greetings(greeting)
                with contextlib.suppress(zmq.Again):
                    return msgspec.json.decode(dealer.recv(zmq.NOBLOCK), type=HelloReply)
        finally:
            dealer.close(0)
        return None

    def _answer_greetings(self, greeting: HelloReply) -> None:
        """Answer `Hello` requests; queue all others for later."""
        early, self._early = self._early, []
        for identity, body, role in [*early, *self.receive()]:
            try:
                msgspec.json.decode(body, type=Hello)
            except msgspec.MsgspecError, ValueError:
                self._early.append((identity, body, role))
            else:
                if role is not None and self.router is not None:
                    with contextlib.suppress(zmq.ZMQError):  # the sender has disconnected
                        answer = msgspec.json.encode(greeting)
                        self.router.send_multipart((identity, answer), zmq.NOBLOCK)

    def unbind(self, linger_ms: int = 0) -> None:
        """Stop listening; the last answers may take `linger_ms` to leave."""
        if self.router is not None:
            self._poller.unregister(self.router)
            self._listeners.remove(self.router)
            self.router.close(linger_ms)
        self.router, self.endpoint = None, ""

    def close(self, linger_ms: int) -> None:
        """Unbind and release the authenticator permanently."""
        self.unbind(linger_ms)
        if self._zap is not None:
            self._poller.unregister(self._zap.socket)
            self._zap.close()


def _ignore(_why: str) -> None:
    """Do not count unknown peers: they also try the nodes, which count them."""


def check_role(role: Role | None, request: object) -> None:
    """Refuse a request that a key's role does not cover: ControlError (exit 2)."""
    if role in {Role.HOST, Role.ADMIN} or (role is Role.JOIN and isinstance(request, AskToJoin)):
        return
    raise ControlError(
        "this key is not authorized for this request",
        why=f"its role is {role}" if role is not None else "it is unknown here, or was revoked",
        try_=suggest("key add NAME --role admin", on="a host of the cluster"),
    )


def _unreachable(endpoint: str) -> SupervisorError:
    address, _ = split_endpoint(endpoint)
    return SupervisorError(
        f"this host cannot reach itself at {address}",
        why="a firewall is in between, or the address belongs to another machine;"
        " the others would not reach it either",
        try_=(
            "open that port",
            suggest("cluster up --host ADDRESS", note="with an address that works"),
        ),
        exit_code=EXIT_LOCKED,
    )


def _copied_host(endpoint: str) -> CopiedHostError:
    address, _ = split_endpoint(endpoint)
    return CopiedHostError(
        f"another process with this host's key answers at {address}",
        why="this directory may be a copy of another host's",
        try_=(
            "delete this directory, if it was copied from there; the original is not affected",
            "echo CODE | " + suggest("cluster join -", note="makes this machine a host of its own"),
        ),
        exit_code=EXIT_LOCKED,
    )


def note_move(directory: Path) -> None:
    """Note durably that this host has a new path or address. Raises StorageError.

    Other hosts cannot tell a copy from the original, so a purge from here would reach them. Only
    nodes that keep running show that the directory has taken the host's place: the nodes of an
    outdated copy are refused. While they run, they are the proof. The note ends when `cluster down`
    stops them.
    """
    with disk_errors(directory / MOVED_FILE):
        replace_file(OS_FILES, directory / MOVED_FILE, b"")


def forget_move(directory: Path) -> None:
    """Record that nodes have run here. Not synced: a note that returns only spares other hosts."""
    with contextlib.suppress(OSError):
        (directory / MOVED_FILE).unlink()


def doubt_about(directory: Path, listener: TcpListener) -> str:
    """Return why a host without running nodes may be a copy; empty if nothing suggests that."""
    if not listener.endpoint or listener.is_unconfirmed:
        return "it is not reached at that address"
    if (directory / MOVED_FILE).exists():
        return "its path or address has changed, and its nodes do not run"
    return ""
