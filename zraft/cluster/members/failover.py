"""Failover measurement: the time until a cluster has a new leader and accepts writes again.

`WriteProbe` sends barriers to the surviving nodes until one succeeds. A barrier is a write that
changes nothing and is answered once it is applied. A node without a leader queues it and answers as
soon as it has one, so two outstanding barriers are enough. A refused barrier is retried
immediately. If one stays unanswered, the next node gets one, because the first node may have
forwarded it to the dead leader. The sockets last for one measurement. The probe is not a client: it
retries until its timeout and reads no results.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Mapping
from types import TracebackType
from typing import Any, NamedTuple, Self

import zmq

from zraft import clock
from zraft.cluster.connect.view import ClusterView
from zraft.errors import ProtocolError
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request
from zraft.protocol.node import NodeStatus
from zraft.protocol.wire import decode_replies, encode_requests
from zraft.topology.paths import read_keys
from zraft.transport.tcp import connect

RETRY_MS = 2
STUCK_MS = 40
DEADLINE_MS = 400
"""Short, so that the barriers of a long election do not pile up and then all enter the log."""
SLOW_DEADLINE_MS = 60_000
"""For the barriers after one that expired although a probed node leads, as with slow disks."""
MAX_OUTSTANDING = 2


class AcceptedWrite(NamedTuple):
    """The first write that was accepted: when it was answered, and in which term."""

    mono_ns: int
    term: int


class _Survivor:
    """A probed node: its socket, its outstanding barrier, and when to send the next one."""

    def __init__(self, socket: zmq.Socket[bytes]) -> None:
        self.socket = socket
        self.waits_for = 0  # a request id, 0 for none
        self.next_ms = 0


class WriteProbe:
    """Detects the first accepted write. Create it before the fault, so that it is connected."""

    def __init__(self, cluster: ClusterView, names: list[str]) -> None:
        file, keys = cluster.file, read_keys(cluster.directory, cluster.file)
        self._cluster = file.cluster_bytes
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._poller = zmq.Poller()
        self._nodes: deque[_Survivor] = deque()
        self._next_id = secrets.randbits(48)
        self._deadline_ms = DEADLINE_MS
        self._members = {file.member_id(name) for name in names}
        for name in names:
            socket = self._context.socket(zmq.DEALER)
            socket.setsockopt(zmq.LINGER, 0)
            socket.setsockopt(zmq.RECONNECT_IVL, 10)
            connect(socket, file.endpoint(name, "client"), keys)
            self._poller.register(socket, zmq.POLLIN)
            self._nodes.append(_Survivor(socket))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._context.destroy(linger=0)

    def first_accepted(self, timeout_ms: int) -> AcceptedWrite | None:
        """Return the first accepted write, or None if none was accepted in time."""
        end_ms = clock.now_ms() + timeout_ms
        while self._nodes and (now_ms := clock.now_ms()) < end_ms:
            asked = [self._nodes[i] for i in range(min(MAX_OUTSTANDING, len(self._nodes)))]
            for node in asked:
                if now_ms >= node.next_ms:
                    self._send(node, now_ms)
            wait_ms = min(node.next_ms for node in asked) - clock.now_ms()
            ready = dict(self._poller.poll(max(0, min(wait_ms, end_ms - now_ms))))
            for node in [node for node in self._nodes if node.socket in ready]:
                if (accepted := self._receive(node)) is not None:
                    return accepted
        return None

    def _send(self, node: _Survivor, now_ms: int) -> None:
        """Send a barrier, or move a node whose barrier is overdue to the end of the queue."""
        if node.waits_for:
            self._nodes.remove(node)
            self._nodes.append(node)
            node.waits_for, node.next_ms = 0, now_ms
            return
        self._next_id += 1
        barrier = Request(
            request_id=self._next_id,
            session=0,
            sequence=0,
            ack_below=0,
            deadline_ms=self._deadline_ms,
            consistency=Consistency.WRITE,
            flags=Flag.BARRIER,
            body=b"",
        )
        node.next_ms = now_ms + STUCK_MS
        try:
            node.socket.send(encode_requests(self._cluster, [barrier]), zmq.NOBLOCK)
        except zmq.Again:
            return
        node.waits_for = self._next_id

    def _receive(self, node: _Survivor) -> AcceptedWrite | None:
        """Read a node's replies. After a refusal, schedule another barrier."""
        while True:
            try:
                frame = node.socket.recv(zmq.NOBLOCK)
            except zmq.Again:
                return None
            mono_ns = clock.monotonic_ns()
            try:
                replies: list[Reply] = decode_replies(frame)[1]
            except ProtocolError:
                continue
            for reply in replies:
                if reply.code == Code.OK:
                    return AcceptedWrite(mono_ns, reply.term)
                if reply.code == Code.UNKNOWN and reply.leader in self._members:
                    self._deadline_ms = SLOW_DEADLINE_MS
                if reply.request_id == node.waits_for:
                    node.waits_for = 0
                    node.next_ms = clock.now_ms() + RETRY_MS


def failover_timings(
    started_ns: int,
    accepted: AcceptedWrite,
    after: Mapping[str, NodeStatus | None],
) -> dict[str, Any]:
    """Return the timings of a failover in ms since the signal; None for phases that did not run."""
    leaders = [
        status for status in after.values() if status is not None and status.role == "leader"
    ]
    leader = max(leaders, key=lambda status: status.term, default=None)
    unavailable_ms = max(0, round((accepted.mono_ns - started_ns) / 1e6))
    fields: dict[str, Any] = {
        "failover_ms": None,
        "detected_ms": None,
        "election_ms": None,
        "unavailable_ms": unavailable_ms,
        "new": {
            "leader": leader.name if leader else None,
            "term": leader.term if leader else accepted.term,
        },
    }
    since_ns = leader.leader_since_mono_ns if leader else None
    if leader is None or since_ns is None or since_ns < started_ns:
        return fields  # the leader is unchanged, so there was no election
    campaign_ns = leader.election_started_mono_ns or since_ns
    fields["failover_ms"] = round((since_ns - started_ns) / 1e6)
    fields["detected_ms"] = min(
        fields["failover_ms"], max(0, round((campaign_ns - started_ns) / 1e6))
    )
    fields["election_ms"] = fields["failover_ms"] - fields["detected_ms"]
    return fields
