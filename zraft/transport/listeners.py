"""The listening sockets of a process: connection limits, and recreation of deleted socket files.

**Descriptors.** Each connection costs one. The process keeps a reserve for its files and outgoing
connections, gives each socket for peers and operators a share of its own, and leaves the rest to
clients. So no socket can starve another, or the log.

The last part of each share is for *excess* connections, which are closed after a short time. That
is long enough to tell a client why it is refused, to answer an operator, and to recognize a member.
An excess connection is kept if a regular one ends in time. When the whole share is in use,
connections wait in the kernel's backlog (`transport/accept_throttle`).

**Socket files.** systemd deletes a user's run directory at the last logout, and cleaners of /tmp
delete old files. Existing connections survive that, but no new one finds the socket. So each
process checks its files about once a second, and binds a missing one again.
"""

import contextlib
import os
import resource
import socket
import struct
from collections.abc import Callable, Container
from itertools import count
from pathlib import Path
from typing import NamedTuple

import zmq

from zraft import clock
from zraft.errors import ZraftError
from zraft.events.spec import EventReporter
from zraft.system import IS_LINUX
from zraft.transport.accept_throttle import AcceptSwitch, find_switch
from zraft.transport.bind import HANDSHAKE_MS, private_files
from zraft.transport.poller import PlainPoller, Poller, has_message

MAX_OPEN_FILES = 1 << 20 if IS_LINUX else 10_240
"""Some container runtimes allow a billion. macOS reports no limit, but has one: OPEN_MAX."""
FREE_DESCRIPTORS = 8192
"""With fewer free descriptors than this, libzmq accepts only one connection per iteration."""
EXCESS_MS = HANDSHAKE_MS + 500  # by then, earlier connections without a handshake are gone
REFUSED_MS = 100  # time to send the refusal
CHECK_FILES_MS = 900  # so that every second full iteration of an idle node checks
REPORT_EVERY_MS = 60_000

_EVENTS = (
    zmq.EVENT_LISTENING | zmq.EVENT_ACCEPTED | zmq.EVENT_ACCEPT_FAILED | zmq.EVENT_DISCONNECTED
)
_EVENT_HEAD = struct.Struct("=HI")  # event, descriptor
_monitor_numbers = count()


class ConnectionShare(NamedTuple):
    """The connection limits of one socket: regular ones, and short-lived excess ones."""

    regular: int
    excess: int


GATEWAY_SHARE = ConnectionShare(8, 2)
"""Of the socket for a node's own gateway. It is part of the reserve."""


class DescriptorBudget(NamedTuple):
    """How a process divides its `limit` on open files."""

    limit: int

    @property
    def reserve(self) -> int:
        """Descriptors reserved for files and for outgoing connections."""
        return min(max(self.limit // 6, 96), 1024)

    @property
    def members(self) -> ConnectionShare:
        """The share of each socket for peers or operators; a node has up to four."""
        total = min(max(self.limit // 20, 16), 16_384)
        return ConnectionShare(total - total // 4, total // 4)

    @property
    def clients(self) -> ConnectionShare:
        """The share of the socket for clients."""
        total = max(self.limit - self.reserve - 4 * sum(self.members), 16)
        excess = min(total // 8, 256)
        return ConnectionShare(total - excess, excess)


def attainable_limit() -> int:
    """Return the limit on open files that `raise_limit` would set."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(soft, min(hard, MAX_OPEN_FILES))


def raise_limit() -> DescriptorBudget:
    """Raise the soft limit on open files to the hard one, and return the budget for it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):  # a sandbox may forbid it
        resource.setrlimit(resource.RLIMIT_NOFILE, (attainable_limit(), hard))
    return current_budget()


def current_budget() -> DescriptorBudget:
    """Return the budget for the soft limit on open files as it is."""
    return DescriptorBudget(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


class Listener:
    """The incoming connections of one ROUTER, by their descriptors."""

    def __init__(self, router: zmq.Socket[bytes], endpoint: str, share: ConnectionShare) -> None:
        """Monitor a socket that is about to be bound."""
        self.router = router
        self.endpoint = endpoint
        self.share = share
        self.refused = 0
        self.is_lost = False
        """Whether its file is missing and could not be recreated."""
        self.lacks_throttle = False
        self._regular: set[int] = set()
        self._excess: dict[int, int | None] = {}  # when to close each; None: closed
        self._switch: AcceptSwitch | None = None
        self._is_throttled = False
        address = f"inproc://listener-{next(_monitor_numbers)}"
        router.monitor(address, _EVENTS)
        self.monitor: zmq.Socket[bytes] = router.context.socket(zmq.PAIR)
        self.monitor.set(zmq.LINGER, 0)
        self.monitor.set(zmq.RCVHWM, 0)  # a full monitor would block libzmq's thread
        self.monitor.connect(address)

    def __len__(self) -> int:
        return len(self._regular) + len(self._excess)

    @property
    def is_full(self) -> bool:
        """Whether some connections may be excess ones."""
        return len(self) >= self.share.regular

    def admits(self, fd: int) -> bool:
        """Return whether a connection is kept. If not, it is closed soon."""
        if fd not in self._excess or self._promote(fd, self.share.regular):
            return True
        if (due_ms := self._excess[fd]) is not None:
            self._excess[fd] = min(due_ms, clock.now_ms() + REFUSED_MS)
        return False

    def keep(self, fd: int) -> None:
        """Keep a member's connection, even if the socket is full."""
        if fd in self._excess:
            self._promote(fd, sum(self.share) - 1)

    def _promote(self, fd: int, limit: int) -> bool:
        if len(self._regular) >= limit or self._excess[fd] is None:
            return False
        del self._excess[fd]
        self._regular.add(fd)
        return True

    def read_events(self) -> None:
        """Process the monitor's connect and disconnect events."""
        while has_message(self.monitor):
            event, fd = _EVENT_HEAD.unpack(self.monitor.recv_multipart()[0])
            if event == zmq.EVENT_LISTENING:
                self._switch, self._is_throttled = find_switch(fd), False
                self.lacks_throttle = IS_LINUX and self._switch is None  # elsewhere, as expected
            elif event == zmq.EVENT_DISCONNECTED:
                self._regular.discard(fd)
                self._excess.pop(fd, None)
            elif event == zmq.EVENT_ACCEPTED and len(self._regular) < self.share.regular:
                self._regular.add(fd)
            elif event == zmq.EVENT_ACCEPTED:
                self._excess[fd] = clock.now_ms() + EXCESS_MS

    def throttle(self, *, is_short: bool) -> None:
        """Throttle accepts as needed; `is_short`: the process has few descriptors left."""
        if self._switch is None:
            return
        throttles = is_short or self.is_full
        if len(self) >= sum(self.share):
            self._switch.accept_none()
        elif throttles:
            self._switch.accept_one()
        elif self._is_throttled:
            self._switch.accept_all()
        self._is_throttled = throttles

    def next_deadline_ms(self) -> int | None:
        """Return when the next excess connection is closed."""
        if not self._excess:
            return None
        return min((due_ms for due_ms in self._excess.values() if due_ms is not None), default=None)

    def close_excess(self, now_ms: int) -> None:
        """Shut down the excess connections that have expired; libzmq then closes them."""

        def has_expired(fd: int) -> bool:
            due_ms = self._excess.get(fd)
            return due_ms is not None and due_ms <= now_ms

        for fd in [*filter(has_expired, self._excess)]:
            # libzmq's thread may have given the number to another connection. It reports the end
            # of the old one before that, so look at the last moment.
            self.read_events()
            if has_expired(fd) and not self._promote(fd, self.share.regular):
                self._excess[fd] = None
                self.refused += 1
                with contextlib.suppress(OSError):  # the other side was faster
                    connection = socket.socket(fileno=fd)
                    try:
                        connection.shutdown(socket.SHUT_RDWR)
                    finally:
                        connection.detach()


class Listeners:
    """All listening sockets of a process. Close this before any of them."""

    def __init__(
        self,
        budget: DescriptorBudget,
        poller: Poller | PlainPoller,
        report: EventReporter,
        make_directory: Callable[[Path], None],
    ) -> None:
        """`make_directory` creates the directory of a socket file, or raises ZraftError."""
        self.budget = budget
        self.restored = 0
        """How many socket files were recreated."""
        self._poller = poller
        self._report = report
        self._make_directory = make_directory
        self._listeners: dict[zmq.Socket[bytes], Listener] = {}
        self._check_ms = clock.now_ms() + CHECK_FILES_MS
        self._report_ms = 0
        self._has_reported_throttle = False
        self._due_ms = self._check_ms
        self._has_excess = False

    def __getitem__(self, router: zmq.Socket[bytes]) -> Listener:
        return self._listeners[router]

    def add(
        self, router: zmq.Socket[bytes], endpoint: str, share: ConnectionShare | None = None
    ) -> None:
        """Monitor a socket. Call this before it is bound, and `update` after that."""
        share = share or self.budget.members
        listener = self._listeners[router] = Listener(router, endpoint, share)
        self._poller.register(listener.monitor, zmq.POLLIN)

    def remove(self, router: zmq.Socket[bytes]) -> None:
        """Stop monitoring a socket that is about to be closed."""
        listener = self._listeners.pop(router, None)
        if listener is not None:
            router.monitor(None, 0)  # first, or libzmq would block on the closed monitor
            self._poller.close(listener.monitor)

    def next_deadline_ms(self) -> int:
        """Return when `run` has something to do, even if no connection comes or goes."""
        return self._due_ms

    def excess_deadline_ms(self) -> int | None:
        """Return that deadline only if a connection is to be closed: the files can wait a bit."""
        return self._due_ms if self._has_excess else None

    def run(self, ready: Container[object], now_ms: int) -> None:
        """Handle the result of a poll, and any timers that are due."""
        if now_ms >= self._check_ms:
            self._check_ms = now_ms + CHECK_FILES_MS
            for listener in self._listeners.values():
                self._restore_file(listener)
        if now_ms >= self._due_ms or any(one.monitor in ready for one in self._listeners.values()):
            self.update()

    def update(self) -> None:
        """Process connection events, close excess connections, and adjust the throttling."""
        listeners, now_ms = self._listeners.values(), clock.now_ms()
        for listener in listeners:
            listener.read_events()
            if listener.lacks_throttle and not self._has_reported_throttle:
                self._has_reported_throttle = True
                self._report("connections.unthrottled", socket=listener.endpoint)
        spare = self.budget.limit - self.budget.reserve - sum(map(len, listeners))
        self._due_ms, self._has_excess = self._check_ms, False
        for listener in listeners:
            listener.close_excess(now_ms)
            listener.throttle(is_short=spare < FREE_DESCRIPTORS)
            if (due_ms := listener.next_deadline_ms()) is not None:
                self._due_ms = min(self._due_ms, now_ms + REFUSED_MS, due_ms)
                self._has_excess = True
                self._report_full(listener, now_ms)

    def _report_full(self, listener: Listener, now_ms: int) -> None:
        if now_ms >= self._report_ms:
            self._report_ms = now_ms + REPORT_EVERY_MS
            self._report(
                "connections.full",
                socket=listener.endpoint,
                connections=listener.share.regular,
                limit=self.budget.limit,
            )

    def _restore_file(self, listener: Listener) -> None:
        """Bind again if the file is gone. The old binding stays, because it has the connections."""
        path = listener.endpoint.removeprefix("ipc://")
        if path == listener.endpoint or os.path.lexists(path):
            return
        try:
            self._make_directory(Path(path).parent)
            with private_files():
                listener.router.bind(listener.endpoint)
        except (ZraftError, zmq.ZMQError) as error:
            if not listener.is_lost:
                reason = (
                    f"{error.what}: {error.why}" if isinstance(error, ZraftError) else str(error)
                )
                self._report("socket.lost", path=path, reason=reason)
            listener.is_lost = True
        else:
            listener.is_lost = False
            self.restored += 1
            self._report("socket.restored", path=path)

    def counters(self) -> dict[str, int]:
        """Return the counters for `status`."""
        listeners = self._listeners.values()
        return {
            "connections.open": sum(map(len, listeners)),
            "connections.refused": sum(listener.refused for listener in listeners),
            "connections.max_clients": self.budget.clients.regular,
        }

    def close(self) -> None:
        """Stop monitoring all sockets. This is idempotent."""
        for router in [*self._listeners]:
            self.remove(router)
