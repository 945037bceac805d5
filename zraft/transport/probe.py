"""A liveness probe: a raw connect that tells whether a process listens at an endpoint.

The kernel accepts connections for a running or stopped process, and refuses them for a dead one. A
refusal is therefore the only proof without a timeout that a process is gone; every other outcome is
inconclusive, such as that of a full backlog.

The path of a Unix socket proves nothing. The file of a live process may be deleted, and the one
that replaces it refuses connections between `bind` and `listen`. So the probe of a peer goes to the
very file on which that peer was seen listening (`SocketFile`). Only Linux can hold such a file,
and macOS also refuses when the backlog is full. So elsewhere a refusal is only a hint, as with tcp:
it starts an election early, but ends no lease.

An exiting process is a special case. The kernel closes its descriptors one by one, and may close
the lost connection before the listener: on a busy machine, up to a third of the first connects were
still accepted. So an accepted probe waits for data. A live ZeroMQ socket sends its greeting
immediately, which ends the probe. A closing listener hangs up without sending anything: the probe
connects again, and is now refused.

The probe never blocks and never sends anything. It waits for a descriptor that the loop polls, and
ends after a second at the latest.
"""

import contextlib
import errno
import os
import socket

import zmq

from zraft.system import IS_LINUX
from zraft.topology.addresses import split_endpoint
from zraft.topology.hostnames import is_ip_address
from zraft.transport.poller import Poller

PROBE_MS = 1000  # from the first connect until it gives up
MAX_CONNECTS = 5  # of a probe that is accepted and hung up on
_GREETING_BYTES = 64


def tcp_address(endpoint: str) -> tuple[str, int]:
    """Return host and port of a `tcp://` endpoint, whether it names a key or not."""
    address, _ = split_endpoint(endpoint)
    host, _, port = address.removeprefix("tcp://").rpartition(":")
    return host.strip("[]"), int(port)


class Probe:
    """Raw, non-blocking connects to one endpoint.

    `outcome` is None until the probe is decided. "refused" means a dead process, "greeted" a live
    one; "silent" (accepted, but no data within a second), "hung_up" (repeatedly) and errno names
    are inconclusive. A decided probe holds no descriptor.
    """

    def __init__(self, endpoint: str, deadline_ms: int, poller: Poller | None = None) -> None:
        """Start connecting to an `ipc://` or `tcp://` endpoint.

        `poller` gets its sockets. Without one, the caller asks for `pollable` before each wait.
        """
        self._poller = poller
        self.deadline_ms = deadline_ms
        self.outcome: str | None = None
        self._ipc = endpoint.startswith("ipc://")
        self._address: str | tuple[str, int]
        self._address = endpoint.removeprefix("ipc://") if self._ipc else tcp_address(endpoint)
        self._socket: socket.socket | None = None
        self._accepted = False
        self._connects = 0
        if not self._ipc and not is_ip_address(self._address[0]):
            self._decide("unprobed")  # a DNS lookup would block the loop
        else:
            self._connect()

    @property
    def refused(self) -> bool:
        """Whether the process behind the endpoint has proved to be gone."""
        return self.outcome == "refused"

    def pollable(self) -> tuple[int, int] | None:
        """Return the descriptor and the events to wait for; None once it is decided."""
        if self._socket is None:
            return None
        return self._socket.fileno(), zmq.POLLIN if self._accepted else zmq.POLLOUT

    def waits_for(self, pollable: object) -> bool:
        """Return whether this result of the poller is the probe's socket."""
        return pollable is self._socket

    def on_ready(self) -> None:
        """Read the result of the connect, or the peer's greeting."""
        if self._socket is None:
            return
        if not self._accepted:
            self._on_connected(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
            return
        try:
            greeting = self._socket.recv(_GREETING_BYTES)
        except BlockingIOError:
            return
        except OSError:
            greeting = b""
        if greeting:
            self._decide("greeted")
        else:
            self._on_hang_up()

    def on_timer(self, now_ms: int) -> None:
        """End the probe as inconclusive once its deadline has passed."""
        if self.outcome is None and now_ms >= self.deadline_ms:
            self._decide("silent" if self._accepted else "ETIMEDOUT")

    def close(self) -> None:
        """Release the descriptor."""
        if self._socket is None:
            return
        if self._poller is None:
            self._socket.close()
        else:
            self._poller.close(self._socket)
        self._socket = None

    def _wait_for(self, events: int) -> None:
        if self._poller is not None and self._socket is not None:
            self._poller.register(self._socket, events)

    def _connect(self) -> None:
        self.close()
        self._connects += 1
        self._accepted = False
        family = socket.AF_UNIX
        if not self._ipc:
            family = socket.AF_INET6 if ":" in self._address[0] else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_STREAM)
        self._socket.setblocking(False)
        self._wait_for(zmq.POLLOUT)
        result = self._socket.connect_ex(self._address)
        if result != errno.EINPROGRESS:
            self._on_connected(result)

    def _on_connected(self, result: int) -> None:
        if result == 0:
            self._accepted = True
            self._wait_for(zmq.POLLIN)
        elif result == errno.ECONNREFUSED:
            self._decide("refused")
        elif result == errno.ECONNRESET:  # accepted, and closed before we have read that
            self._on_hang_up()
        else:
            self._decide(errno.errorcode.get(result, str(result)))

    def _on_hang_up(self) -> None:
        if self._connects < MAX_CONNECTS:
            self._connect()
        else:
            self._decide("hung_up")

    def _decide(self, outcome: str) -> None:
        self.outcome = outcome
        self.close()


class SocketFile:
    """The file on which a peer was seen listening. It is held open, so deleting it changes nothing.

    Once it refuses a connection, the peer's process of `incarnation` is gone.
    """

    def __init__(self, endpoint: str) -> None:
        """Hold nothing yet; `endpoint` is the peer's `ipc://` endpoint."""
        self.incarnation = 0
        self.endpoint = endpoint
        """Where to probe. Until a file is held, that is the path, and `incarnation` is 0."""
        self._path = endpoint.removeprefix("ipc://")
        self._fd: int | None = None

    def hold(self, incarnation: int) -> None:
        """Hold the file that is at the path now, if a process listens on it; else keep the old one.

        `incarnation` must have been heard already, so the listener is that process or a later one.
        """
        if not (IS_LINUX and hasattr(os, "O_PATH")):
            self.incarnation = incarnation
            return
        with contextlib.suppress(OSError):
            fd = os.open(self._path, os.O_PATH)
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as trial:
                    trial.setblocking(False)
                    if trial.connect_ex(f"/proc/self/fd/{fd}") not in {0, errno.EAGAIN}:
                        return
                if self._fd is None:
                    self._fd = os.dup(fd)
                else:
                    os.dup2(fd, self._fd, inheritable=False)  # a probe may still use this number
            finally:
                os.close(fd)
            self.incarnation, self.endpoint = incarnation, f"ipc:///proc/self/fd/{self._fd}"

    def close(self) -> None:
        """Release the file. End its probe first."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
