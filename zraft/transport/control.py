"""Asking control sockets: JSON over ZeroMQ, with one DEALER per process and one question at a time.

A question to several processes goes to all of them at once. It ends when the last one has answered
or the time is up. It does not wait for a node without a process: the node's socket refuses a raw
connection within 0.1 ms, while a running or stopped process accepts it (measured). Over tcp, this
look comes beside the question, at those who have not answered after 50 ms.
"""

from __future__ import annotations

import contextlib
import os
import socket
import weakref
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Generic, NamedTuple, Self, TypeVar

import msgspec
import zmq

from zraft import clock
from zraft.errors import ControlError, RequestError, SupervisorError, ZraftError
from zraft.protocol.node import ControlFailure, NodeReply, NodeRequest, NodeStatus
from zraft.protocol.supervisor import HelloReply, Progress, SupervisorReply, SupervisorRequest
from zraft.system.interrupts import interrupt_later
from zraft.system.procfs import open_pidfd
from zraft.topology.keys import KeyPair, read_key_pair
from zraft.transport.deadlines import Deadline
from zraft.transport.probe import Probe
from zraft.transport.tcp import connect, is_tcp, leads_nowhere

_node_replies: msgspec.json.Decoder[NodeReply] = msgspec.json.Decoder(NodeReply)
_supervisor_replies: msgspec.json.Decoder[SupervisorReply] = msgspec.json.Decoder(SupervisorReply)
_encoder = msgspec.json.Encoder()

LAST_ANSWER_MS = 500  # we may hear of the end of a process before libzmq has read what it sent
LOOK_AFTER_MS = 50  # over tcp: much longer than an answer takes, much shorter than a wait

R = TypeVar("R")


class Running(NamedTuple):
    """A supervisor that serves."""

    pid: int
    endpoint: str


class SupervisorGone(SupervisorError):
    """The supervisor ended before it answered: what was asked may have been done."""

    code = "supervisor.gone"


def refuses(endpoint: str) -> bool:
    """Return whether no process is behind an ipc endpoint. With tcp, `Question` looks later."""
    if is_tcp(endpoint):
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(endpoint.removeprefix("ipc://"))
        except (ConnectionRefusedError, FileNotFoundError):
            return True
        except OSError:  # a full backlog: it is there and does not accept
            return False
    return False


class ControlSockets:
    """Connections to control sockets, made by the first question and kept for the next one.

    A connection on which an answer is missing is closed, so that a late answer is never taken for
    that to another question. `close` ends the connections and ZeroMQ's thread; so does the garbage
    collector.
    """

    def __init__(self, directory: Path | None = None, keys: KeyPair | None = None) -> None:
        """Connect to nobody yet. For tcp: `keys`, or the cluster's `directory`, which has them."""
        self.greeted: dict[Running, HelloReply] = {}  # supervisors, by what they said of themselves
        self._directory = directory
        self._keys = keys
        self._context: zmq.Context[zmq.Socket[bytes]] | None = None
        self._connected: dict[str, zmq.Socket[bytes]] = {}  # by endpoint
        self._unanswered: set[str] = set()  # endpoints that owe an answer
        self._end: weakref.finalize[..., ControlSockets] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """End all connections. The next question makes new ones."""
        self.greeted.clear()
        self._unanswered.clear()
        if self._end is not None:
            self._end()
        self._context = self._end = None

    def ask_nodes(
        self, endpoints: Mapping[str, str], request: NodeRequest, timeout_ms: int
    ) -> dict[str, NodeReply | None]:
        """Ask all endpoints at once.

        The answer is None for a node that did not answer in time, or not in our words.
        """
        living = {}
        for name, endpoint in endpoints.items():
            if refuses(endpoint):
                self._disconnect(endpoint)
            else:
                living[name] = endpoint
        question = self._ask(dict.fromkeys(living.values(), request), _node_replies)
        answers = question.finish(timeout_ms)
        for endpoint, answer in answers.items():
            if isinstance(answer, NodeStatus) and is_tcp(endpoint):
                answers[endpoint] = _in_our_time(answer, question.heard_ns[endpoint])
        return {name: answers.get(endpoint) for name, endpoint in endpoints.items()}

    def ask_supervisors(
        self, requests: Mapping[str, SupervisorRequest]
    ) -> Question[SupervisorReply]:
        """Ask the supervisors behind these endpoints on other hosts, and return at once."""
        return self._ask(requests, _supervisor_replies)

    def _ask(
        self,
        requests: Mapping[str, NodeRequest | SupervisorRequest],
        decoder: msgspec.json.Decoder[R],
    ) -> Question[R]:
        question = Question(self, decoder)
        for endpoint, request in requests.items():
            if leads_nowhere(endpoint):
                continue  # as silent as a host that is down
            dealer = self._connect(endpoint)
            question.waiting[endpoint] = dealer
            self._unanswered.add(endpoint)
            dealer.send(_encoder.encode(request), zmq.NOBLOCK)
        return question

    def on_answer(self, endpoint: str) -> None:
        """Keep a connection for the next question: the last one was answered."""
        self._unanswered.discard(endpoint)

    def on_silence(self, endpoint: str) -> None:
        """Close a connection on which an answer is missing."""
        self._disconnect(endpoint)

    def ask_supervisor(
        self,
        running: Running,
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

    def _connect(self, endpoint: str) -> zmq.Socket[bytes]:
        if endpoint in self._unanswered:  # whoever asked was interrupted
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
                self._end.atexit = False  # pyzmq lets go of everything then
            dealer = self._connected[endpoint] = self._context.socket(zmq.DEALER)
        dealer.set(zmq.LINGER, 0)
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


class Question(Generic[R]):
    """A request to each of several processes, under way. `finish` returns who answered what."""

    def __init__(self, sockets: ControlSockets, decoder: msgspec.json.Decoder[R]) -> None:
        """Use `ControlSockets`."""
        self.waiting: dict[str, zmq.Socket[bytes]] = {}  # by endpoint
        self._sockets = sockets
        self._decoder = decoder
        self.heard_ns: dict[str, int] = {}  # when the answers came

    def finish(self, timeout_ms: int) -> dict[str, R]:
        """Wait for the answers, at most this long; return those that came, by endpoint.

        A step on the way to an answer is none, and neither is what is not in our words.
        """
        answers: dict[str, R] = {}
        probes: dict[str, Probe] = {}
        deadline = Deadline(timeout_ms)
        look_ms = clock.now_ms() + LOOK_AFTER_MS
        try:
            while self.waiting and not deadline.over:
                left_ms = deadline.left_ms
                looks = not probes and any(is_tcp(endpoint) for endpoint in self.waiting)
                if looks and clock.now_ms() >= look_ms:
                    ends_ms = clock.now_ms() + left_ms
                    probes = {e: Probe(e, ends_ms) for e in self.waiting if is_tcp(e)}
                    looks = False
                self._poll(probes, min(left_ms, LOOK_AFTER_MS) if looks else left_ms)
                if self._receive(answers):
                    deadline.on_progress()
                for endpoint in [e for e, probe in probes.items() if probe.refused]:
                    self._give_up(endpoint)
        finally:
            for probe in probes.values():
                probe.close()
            for endpoint in [*self.waiting]:
                self._give_up(endpoint)
        return answers

    def look(self) -> dict[str, R]:
        """Return the answers that came since the last call, without waiting for any."""
        answers: dict[str, R] = {}
        self._receive(answers)
        return answers

    def _poll(self, probes: Mapping[str, Probe], timeout_ms: int) -> None:
        poller = zmq.Poller()
        for dealer in self.waiting.values():
            poller.register(dealer, zmq.POLLIN)
        looked_at: dict[object, Probe] = {}
        for probe in probes.values():
            if (pollable := probe.pollable()) is not None:
                poller.register(*pollable)
                looked_at[pollable[0]] = probe
        for ready, _ in poller.poll(timeout_ms):
            if ready in looked_at:
                looked_at[ready].on_ready()

    def _receive(self, answers: dict[str, R]) -> bool:
        """Add the answers that came; return whether a process reported progress instead."""
        has_progress = False
        for endpoint, dealer in [*self.waiting.items()]:
            with contextlib.suppress(zmq.Again):
                frame = dealer.recv(zmq.NOBLOCK)
                answer = None
                with contextlib.suppress(msgspec.MsgspecError, UnicodeDecodeError):
                    answer = self._decoder.decode(frame)
                if isinstance(answer, Progress):
                    has_progress = True
                    continue
                del self.waiting[endpoint]
                self._sockets.on_answer(endpoint)
                self.heard_ns[endpoint] = clock.monotonic_ns()
                if answer is not None:
                    answers[endpoint] = answer
        return has_progress

    def _give_up(self, endpoint: str) -> None:
        if self.waiting.pop(endpoint, None) is not None:
            self._sockets.on_silence(endpoint)


def _in_our_time(status: NodeStatus, heard_ns: int) -> NodeStatus:
    """Translate the times of another host's clock. They are late by as long as the answer took."""
    if not status.mono_ns:
        return status  # an older version, which does not say what its clock shows
    ahead_ns = heard_ns - status.mono_ns
    leads, began = status.leader_since_mono_ns, status.election_started_mono_ns
    return msgspec.structs.replace(
        status,
        mono_ns=heard_ns,
        leader_since_mono_ns=None if leads is None else leads + ahead_ns,
        election_started_mono_ns=None if began is None else began + ahead_ns,
    )


def _end(
    pid: int, context: zmq.Context[zmq.Socket[bytes]], connected: dict[str, zmq.Socket[bytes]]
) -> None:
    """Close what `ControlSockets` holds; not in a fork of its process.

    A context that is collected before its sockets would wait for them for good.
    """
    if os.getpid() != pid:
        return
    for dealer in connected.values():
        dealer.close(0)
    connected.clear()
    context.term()


def _final(frame: bytes, on_progress: Callable[[Progress], None] | None) -> SupervisorReply | None:
    """Return an answer; None for a step on the way to it, which is passed on."""
    try:
        reply = _supervisor_replies.decode(frame)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise SupervisorError(
            "the supervisor's answer is not understood",
            why=str(error),
            try_="zraft version: is it of another version?",
        ) from error
    if not isinstance(reply, Progress):
        return reply
    if on_progress is not None:
        on_progress(reply)
    return None


def _gone(running: Running) -> SupervisorGone:
    return SupervisorGone(
        f"the supervisor (pid {running.pid}) ended before it answered",
        why="what was asked for may have been done",
        try_=("zraft cluster status", "then the same command again"),
    )


def error_of(failure: ControlFailure) -> ZraftError:
    """Return the error that a process told us about, as if it had been raised here."""
    kind = _kinds().get(failure.code, ControlError)
    error = kind(failure.message, why=failure.why, try_=tuple(failure.try_))
    error.passes = failure.passes
    if error.code != failure.code:
        error.code = failure.code  # type: ignore[misc]  # a code that this version does not know
    if error.exit_code != failure.exit_code:
        error.exit_code = failure.exit_code  # type: ignore[misc]  # a process's own code, passed on
    return error


def failure_of(error: ZraftError) -> ControlFailure:
    """Return an error as an answer."""
    return ControlFailure(error.code, error.what, error.why, [*error.try_], error.exit_code)


def _kinds() -> dict[str, type[ZraftError]]:
    """Return the errors that can be made of their three parts, by code."""
    makers = {kind.__init__ for kind in (ZraftError, SupervisorError, RequestError)}
    found: dict[str, type[ZraftError]] = {}
    waiting = ZraftError.__subclasses__()
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        if kind.__init__ in makers:
            found[kind.code] = kind
    return found
