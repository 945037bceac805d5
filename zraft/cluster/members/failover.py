"""Failover measurement: the time until a cluster has a new leader and accepts writes again.

`WriteProbe` sends barriers to the surviving nodes until one succeeds. A barrier is a write that
changes nothing and is answered once it is applied. A node without a leader queues it and answers as
soon as it has one, so two outstanding barriers are enough. A refused barrier is retried
immediately. If one stays unanswered, the next node gets one, because the first node may have
forwarded it to the dead leader. The sockets last for one measurement. The probe is not a client: it
retries until its timeout and reads no results.
"""

import secrets
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple, Self

import zmq

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.connect.targets import ResolvedTargets, electorate_of
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.health.quorum import count_text
from zraft.cluster.members.actions import Leader, NodeAction
from zraft.cluster.members.leadership import LeadershipChange
from zraft.errors import ProtocolError, Unavailable
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request
from zraft.protocol.supervisor import ActionResult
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

    def __exit__(self, *_error: object) -> None:
        self._context.destroy(linger=0)

    def first_accepted(self, timeout_ms: int) -> AcceptedWrite | None:
        """Return the first accepted write, or None if none was accepted in time."""
        end_ms = clock.now_ms() + timeout_ms
        while self._nodes and (now_ms := clock.now_ms()) < end_ms:
            asked = [*self._nodes][:MAX_OUTSTANDING]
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


def measure_failover(
    done: NodeAction,
    goal: ResolvedTargets,
    act: Callable[[], Sequence[ActionResult]],
    timeout_ms: int,
) -> tuple[Sequence[ActionResult], Unavailable | None]:
    """Run `act`, which takes the targets down, and add the failover's timings to `done`.

    Returns what `act` returns, and an error if no write was accepted afterwards.
    """
    survivors = [node.name for node in goal.nodes if node.up and node.name not in goal.names]
    with WriteProbe(goal.cluster, survivors) as probe:
        results = act()
        accepted = probe.first_accepted(timeout_ms)
    if accepted is None:
        return results, _no_write(done.action, goal, survivors)
    started_ns = min((one.mono_ns for one in results if one.mono_ns is not None), default=None)
    if started_ns is None:
        return results, None
    leaders = [one for one in goal.cluster.statuses().values() if one and one.role == "leader"]
    leader = max(leaders, key=lambda status: status.term, default=None)
    done.new = Leader(leader.name, leader.term) if leader else Leader(None, accepted.term)
    done.unavailable_ms = _elapsed_ms(started_ns, accepted.mono_ns)
    done.unavailable_at_most = done.action == "stop"  # probed only after the exit
    done.failover_ms = done.detected_ms = done.election_ms = None
    # If the leader is unchanged, there was no election.
    if leader and (since_ns := leader.leader_since_mono_ns) and since_ns >= started_ns:
        campaign_ns = min(since_ns, leader.election_started_mono_ns or since_ns)
        done.failover_ms = _elapsed_ms(started_ns, since_ns)
        done.detected_ms = _elapsed_ms(started_ns, campaign_ns)
        done.election_ms = done.failover_ms - done.detected_ms
    return results, None


def measure_handover(
    done: NodeAction, goal: ResolvedTargets, act: Callable[[], LeadershipChange], timeout_ms: int
) -> LeadershipChange:
    """Run `act`, which waits for the next leader, and add the handover's timings to `done`."""
    with WriteProbe(goal.cluster, [node.name for node in goal.nodes if node.up]) as probe:
        change = act()
        accepted = probe.first_accepted(timeout_ms) if change.changed else None
    done.old = Leader(change.old_leader, change.old_term)
    done.new = Leader(change.leader, change.term)
    done.failover_ms = change.handover_ms
    done.unavailable_ms = (
        _elapsed_ms(change.started_mono_ns, accepted.mono_ns) if accepted else None
    )
    done.unavailable_at_most = True  # the probe starts after the new leader is seen
    return change


def _elapsed_ms(from_ns: int, to_ns: int) -> int:
    return max(0, round((to_ns - from_ns) / 1e6))


def _no_write(action: str, goal: ResolvedTargets, survivors: list[str]) -> Unavailable:
    tally = electorate_of(goal.nodes).tally(survivors)
    count = count_text(tally.have, len(tally.voters), len(goal.nodes))
    left = ", ".join(name for name in survivors if name in tally.voters)
    names = ",".join(goal.names)
    undo = suggest("node resume", names) if action == "pause" else suggest("node start", names)
    look = suggest("cluster status", note="it may only be slow")
    return Unavailable(
        "no node accepted a write afterwards",
        why=f"{count} are left ({left}); a quorum needs {tally.need}",
        try_=(look, undo) if tally.margin >= 0 else undo,
    )
