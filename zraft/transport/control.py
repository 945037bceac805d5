"""The client side of control sockets: JSON over ZeroMQ, one DEALER and one request per endpoint.

A request to several processes is sent to all of them concurrently, and ends when the last one has
replied or the timeout expires. It does not wait for a node whose process is gone: that node's
socket refuses a raw connection within 0.1 ms, while a running or stopped process accepts it
(measured). Over tcp, this probe runs alongside the request, for endpoints that have not replied
after 50 ms.
"""

import contextlib
import os
import socket
import weakref
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple, Self

import msgspec
import zmq

from zraft import clock
from zraft.advice import suggest
from zraft.errors import ControlError, RequestError, SupervisorError, ZraftError
from zraft.protocol.node import ControlFailure, NodeReply, NodeRequest, NodeStatus
from zraft.protocol.supervisor import HelloReply, Progress, SupervisorReply, SupervisorRequest
from zraft.system.interrupts import interrupt_later
from zraft.system.processes import open_pidfd
from zraft.topology.keys import KeyPair, read_key_pair
from zraft.transport.deadlines import Deadline
from zraft.transport.probe import PROBE_MS, Probe
from zraft.transport.tcp import connect, is_tcp, is_unresolved

_encoder = msgspec.json.Encoder()

LAST_ANSWER_MS = 500  # a process's exit may be seen before libzmq has read its last reply
PROBE_AFTER_MS = 50  # over tcp: well above a normal reply time, well below a timeout
HANDSHAKE_GREETINGS = 4  # a greeting takes two round trips, and the first reply over CURVE six


@cache  # building a decoder takes milliseconds, and many processes never need it
def _node_replies() -> msgspec.json.Decoder[NodeReply]:
    return msgspec.json.Decoder(NodeReply)


@cache
def _supervisor_replies() -> msgspec.json.Decoder[SupervisorReply]:
    return msgspec.json.Decoder(SupervisorReply)


class RunningSupervisor(NamedTuple):
    """The pid and control endpoint of a running supervisor."""

    pid: int
    endpoint: str


class SupervisorGone(SupervisorError):
    """The supervisor exited before it replied; the request may have been carried out."""

    code = "supervisor.gone"


def refuses(endpoint: str) -> bool:
    """Return whether no process listens at an ipc endpoint. `PendingRequests` probes tcp ones."""
    if is_tcp(endpoint):
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(endpoint.removeprefix("ipc://"))
        except ConnectionRefusedError, FileNotFoundError:
            return True
        except OSError:  # a full backlog: the process exists but does not accept
            return False
    return False


class ControlSockets:
    """A pool of connections to control sockets, opened on first use.

    A connection with a missing reply is closed, so that a late reply is never matched to the next
    request. `close` ends the connections and ZeroMQ's thread; so does garbage collection.
    """

    def __init__(self, directory: Path | None = None, keys: KeyPair | None = None) -> None:
        """For tcp, pass `keys`, or the cluster's `directory` to read them from."""
        self.greeted: dict[RunningSupervisor, HelloReply] = {}  # each supervisor's reply to `Hello`
        self._directory = directory
        self._keys = keys
        self._context: zmq.Context[zmq.Socket[bytes]] | None = None
        self._connected: dict[str, zmq.Socket[bytes]] = {}  # by endpoint
        self._unanswered: set[str] = set()  # endpoints with an outstanding request
        self._end: weakref.finalize[..., ControlSockets] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections. The next request opens new ones."""
        self.greeted.clear()
        self._unanswered.clear()
        if self._end is not None:
            self._end()
        self._context = self._end = None

    def ask_nodes(
        self, endpoints: Mapping[str, str], request: NodeRequest, timeout_ms: int
    ) -> dict[str, NodeReply | None]:
        """Send a request to all endpoints concurrently, and return the replies by name.

        The reply is None for a node that timed out or sent something undecodable.
        """
        answers = self.send_to_nodes(endpoints.values(), request).finish(timeout_ms)
        return {name: answers.get(endpoint) for name, endpoint in endpoints.items()}

    def send_to_nodes(
        self, endpoints: Iterable[str], request: NodeRequest
    ) -> PendingRequests[NodeReply]:
        """Send a request to nodes, without waiting for the replies."""
        return self._send(dict.fromkeys(endpoints, _encoder.encode(request)), _decode_node_reply)

    def ask_supervisors(
        self, requests: Mapping[str, SupervisorRequest]
    ) -> PendingRequests[SupervisorReply]:
        """Send requests to supervisors, without waiting for the replies."""
        frames = {endpoint: _encoder.encode(request) for endpoint, request in requests.items()}
        return self._send(frames, lambda _endpoint, frame: _supervisor_replies().decode(frame))

    def try_connecting(self, endpoints: Iterable[str]) -> None:
        """Begin a handshake with each endpoint, for `is_connected`. Nothing is sent after it."""
        for endpoint in endpoints:
            if not is_unresolved(endpoint):
                self._connect(endpoint, immediate=True)

    def is_connected(self, endpoint: str, timeout_ms: int) -> bool:
        """Wait for such a handshake. Over tcp, it proves that the process accepts our key."""
        dealer = self._connected.get(endpoint)
        return dealer is not None and bool(dealer.poll(max(0, timeout_ms), zmq.POLLOUT))

    def _send[R](
        self, frames: Mapping[str, bytes], decode: Callable[[str, bytes], R]
    ) -> PendingRequests[R]:
        """Send a frame to each endpoint. `decode` gets an endpoint and its reply."""
        pending = PendingRequests(self, decode)
        for endpoint, frame in frames.items():
            # An unresolved name is treated like a host that is down.
            if is_unresolved(endpoint) or refuses(endpoint):
                self._disconnect(endpoint)
                continue
            dealer = self._connect(endpoint)
            pending.waiting[endpoint] = dealer
            self._unanswered.add(endpoint)
            dealer.send(frame, zmq.NOBLOCK)
        return pending

    def keep_only(self, endpoints: Iterable[str]) -> None:
        """Close all other connections. libzmq would keep trying to restore one that has ended."""
        for endpoint in self._connected.keys() - {*endpoints}:
            self._disconnect(endpoint)

    def on_answer(self, endpoint: str) -> None:
        """Mark a connection as reusable: its request was answered."""
        self._unanswered.discard(endpoint)

    def on_silence(self, endpoint: str) -> None:
        """Close a connection on which an answer is missing."""
        self._disconnect(endpoint)

    def ask_supervisor(
        self,
        running: RunningSupervisor,
        request: SupervisorRequest,
        *,
        timeout_ms: int,
        on_progress: Callable[[Progress], None] | None = None,
    ) -> SupervisorReply | None:
        """Ask a supervisor; return its answer, None when there is none in time.

        Raises:
            SupervisorGone: it ended without an answer.
            ZraftError: it refused; the class and the exit code are those of its error.
        """
        deadline = Deadline(timeout_ms)
        reply: SupervisorReply | None = None
        try:
            pidfd = open_pidfd(running.pid)
        except ProcessLookupError:
            raise _gone(running) from None
        try:
            dealer = self._connect(running.endpoint)
            dealer.send(_encoder.encode(request), zmq.NOBLOCK)
            poller = zmq.Poller()
            poller.register(dealer, zmq.POLLIN)
            poller.register(pidfd, zmq.POLLIN)
            while reply is None and not deadline.over:
                left_ms = deadline.left_ms
                ready = dict(poller.poll(left_ms))
                if dealer in ready:
                    deadline.on_progress()
                    reply = _final(dealer.recv(zmq.NOBLOCK), on_progress)
                elif pidfd in ready and not dealer.poll(min(left_ms, LAST_ANSWER_MS)):
                    raise _gone(running)
        finally:
            os.close(pidfd)
            if reply is None:
                self._disconnect(running.endpoint)
                self.greeted.pop(running, None)
        if isinstance(reply, ControlFailure):
            raise error_of(reply)
        return reply

    def _connect(self, endpoint: str, *, immediate: bool = False) -> zmq.Socket[bytes]:
        if endpoint in self._unanswered:  # the previous caller was interrupted
            self._disconnect(endpoint)
        dealer = self._connected.get(endpoint)
        if dealer is not None:
            return dealer
        if self._keys is None and is_tcp(endpoint) and self._directory is not None:
            self._keys = read_key_pair(self._directory)
        with interrupt_later():
            if self._context is None:
                self._context = zmq.Context()
                self._end = weakref.finalize(
                    self, _end, os.getpid(), self._context, self._connected
                )
                self._end.atexit = False  # pyzmq releases everything at exit
            dealer = self._connected[endpoint] = self._context.socket(zmq.DEALER)
        dealer.set(zmq.LINGER, 0)
        dealer.set(zmq.IMMEDIATE, immediate)  # then it is writable only after the handshake
        dealer.set(zmq.RCVHWM, 0)
        dealer.set(zmq.HANDSHAKE_IVL, 2000)
        dealer.set(zmq.RECONNECT_IVL, 25)
        connect(dealer, endpoint, self._keys)
        return dealer

    def _disconnect(self, endpoint: str) -> None:
        self._unanswered.discard(endpoint)
        dealer = self._connected.pop(endpoint, None)
        if dealer is not None:
            dealer.close(0)


class PendingRequests[R]:
    """Requests in flight to several endpoints. `finish` collects the replies."""

    def __init__(self, sockets: ControlSockets, decode: Callable[[str, bytes], R]) -> None:
        """Created by `ControlSockets`."""
        self.waiting: dict[str, zmq.Socket[bytes]] = {}  # by endpoint
        self._sockets = sockets
        self._decode = decode
        self.received_ns: dict[str, int] = {}  # when each reply arrived
        self.probes: dict[str, Probe] = {}  # of the tcp endpoints that were slow to answer

    def probe(self) -> None:
        """Begin to find out whether the endpoints that have not answered take connections."""
        for endpoint in filter(is_tcp, self.waiting):
            self.probes[endpoint] = Probe(endpoint, deadline_ms=0)  # `close` ends it

    def close(self) -> None:
        """Stop waiting, and decide the probes."""
        for probe in self.probes.values():
            probe.on_timer(probe.deadline_ms)
        for endpoint in [*self.waiting]:
            self._give_up(endpoint)

    def finish(
        self, timeout_ms: int, is_enough: Callable[[dict[str, R]], bool] = lambda _answers: False
    ) -> dict[str, R]:
        """Wait for the answers, at most this long; return those that came, by endpoint.

        Progress reports and undecodable frames do not count as replies. A distant process that has
        greeted in time also gets the time for its handshake, or no short wait would ever reach it.
        """
        answers = self.look()
        probes = self.probes
        deadline = Deadline(timeout_ms)
        probe_ms = clock.now_ms() + PROBE_AFTER_MS
        try:
            if probes:
                self._poll(probes, 0)
            while self.waiting and not deadline.over and not is_enough(answers):
                left_ms = deadline.left_ms
                will_probe = not probes and any(is_tcp(endpoint) for endpoint in self.waiting)
                if will_probe and clock.now_ms() >= probe_ms:
                    self.probe()
                    will_probe = False
                if self._poll(probes, min(left_ms, PROBE_AFTER_MS) if will_probe else left_ms):
                    deadline.extend_to(HANDSHAKE_GREETINGS * min(deadline.elapsed_ms, PROBE_MS))
                if self._receive(answers):
                    deadline.on_progress()
                for endpoint in [e for e, probe in probes.items() if probe.refused]:
                    self._give_up(endpoint)
        finally:
            self.close()
        return answers

    def look(self) -> dict[str, R]:
        """Return the answers that came since the last call, without waiting for any."""
        answers: dict[str, R] = {}
        self._receive(answers)
        return answers

    def _poll(self, probes: Mapping[str, Probe], timeout_ms: int) -> bool:
        """Wait for a reply or a probe; return whether a probe was greeted."""
        poller = zmq.Poller()
        for dealer in self.waiting.values():
            poller.register(dealer, zmq.POLLIN)
        polled: dict[object, Probe] = {}
        for probe in probes.values():
            if (pollable := probe.pollable()) is not None:
                poller.register(*pollable)
                polled[pollable[0]] = probe
        for ready, _ in poller.poll(timeout_ms):
            if ready in polled:
                polled[ready].on_ready()
        return any(probe.outcome == "greeted" for probe in polled.values())

    def _receive(self, answers: dict[str, R]) -> bool:
        """Add the answers that came; return whether a process reported progress instead."""
        has_progress = False
        for endpoint, dealer in [*self.waiting.items()]:
            with contextlib.suppress(zmq.Again):
                frame = dealer.recv(zmq.NOBLOCK)
                answer = None
                with contextlib.suppress(msgspec.MsgspecError, UnicodeDecodeError):
                    answer = self._decode(endpoint, frame)
                if isinstance(answer, Progress):
                    has_progress = True
                    continue
                del self.waiting[endpoint]
                self._sockets.on_answer(endpoint)
                self.received_ns[endpoint] = clock.monotonic_ns()
                if answer is not None:
                    answers[endpoint] = answer
        return has_progress

    def _give_up(self, endpoint: str) -> None:
        if self.waiting.pop(endpoint, None) is not None:
            self._sockets.on_silence(endpoint)


def _decode_node_reply(endpoint: str, frame: bytes) -> NodeReply:
    reply = _node_replies().decode(frame)
    if isinstance(reply, NodeStatus) and is_tcp(endpoint):
        return _with_local_times(reply, clock.monotonic_ns())
    return reply


def _with_local_times(status: NodeStatus, received_ns: int) -> NodeStatus:
    """Convert another host's monotonic times to ours. They are late by the reply's latency."""
    ahead_ns = received_ns - status.mono_ns
    leads, began = status.leader_since_mono_ns, status.election_started_mono_ns
    return msgspec.structs.replace(
        status,
        mono_ns=received_ns,
        leader_since_mono_ns=None if leads is None else leads + ahead_ns,
        election_started_mono_ns=None if began is None else began + ahead_ns,
    )


def _end(
    pid: int, context: zmq.Context[zmq.Socket[bytes]], connected: dict[str, zmq.Socket[bytes]]
) -> None:
    """Close the sockets and context of a `ControlSockets`, except in a forked child.

    A context that is collected before its sockets would wait for them forever.
    """
    if os.getpid() != pid:
        return
    for dealer in connected.values():
        dealer.close(0)
    connected.clear()
    context.term()


def _final(frame: bytes, on_progress: Callable[[Progress], None] | None) -> SupervisorReply | None:
    """Decode a reply. A progress report is passed to `on_progress`, and yields None."""
    try:
        reply = _supervisor_replies().decode(frame)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise SupervisorError(
            "the supervisor's answer is not understood",
            why=str(error),
            try_=suggest("version") + ": is it of another version?",
        ) from error
    if not isinstance(reply, Progress):
        return reply
    if on_progress is not None:
        on_progress(reply)
    return None


def _gone(running: RunningSupervisor) -> SupervisorGone:
    return SupervisorGone(
        f"the supervisor (pid {running.pid}) ended before it answered",
        why="what was asked for may have been done",
        try_=(suggest("cluster status"), "then the same command again"),
    )


def error_of(failure: ControlFailure) -> ZraftError:
    """Rebuild the exception that a `ControlFailure` describes."""
    kind = _kinds().get(failure.code, ControlError)
    error = kind(failure.message, why=failure.why, try_=failure.steps)
    error.passes, error.section = failure.passes, failure.section
    if error.code != failure.code:
        error.code = failure.code  # type: ignore[misc]  # a code that this version does not know
    if error.exit_code != failure.exit_code:
        error.exit_code = failure.exit_code  # type: ignore[misc]  # a process's own code, passed on
    return error


def _kinds() -> dict[str, type[ZraftError]]:
    """Return the error classes whose constructor takes (what, why, try_), by code."""
    constructors = {kind.__init__ for kind in (ZraftError, SupervisorError, RequestError)}
    found: dict[str, type[ZraftError]] = {}
    waiting = ZraftError.__subclasses__()
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        if kind.__init__ in constructors:
            found[kind.code] = kind
    return found
