"""A cluster of `Server`s in one process: real core and machine; fake disk, network, clock.

Everything is delivered in order, at once, unless a node is `down` or `cut` off. Time moves only
through `run_for`.
"""

import random
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.support.memory_storage import MemoryStorage
from zraft import clock
from zraft.core.messages import InstallSnapshot, Message
from zraft.core.model import Configuration, MemberId, Role, Settings
from zraft.core.notices import Notice
from zraft.core.raft import Raft
from zraft.machine.base import StateMachine
from zraft.machine.build import Build
from zraft.machine.durable.directories import TemporaryDirectories
from zraft.machine.kv.store import KV
from zraft.node.server.assembly import make_server
from zraft.node.server.environment import Environment
from zraft.node.server.ports import Limits
from zraft.node.server.server import Server
from zraft.node.server.user_code.ports import UserCodePorts, WorkerPort
from zraft.node.server.user_code.verification.verifier import VerificationPorts
from zraft.protocol.client import Consistency, Flag, Reply, Request
from zraft.protocol.entries import EntryCodec
from zraft.protocol.wire import decode_header, decode_message, encode_message
from zraft.storage.base import Identity
from zraft.storage.recovery import recover
from zraft.storage.settled import VerifiedDigestFile
from zraft.storage.snapshots.store import SnapshotStore
from zraft.testing.sim.env.disk import SimulatedDisk
from zraft.transport.base import PeerDown

CLUSTER = b"\x01" * 8


def ignore(event: str, /, **fields: object) -> None:
    """Nobody reads these reports."""


class FakePeers:
    """Encodes and decodes every message, as sockets would, and hands it to the bench."""

    def __init__(self, bench: ServerBench) -> None:
        self._bench = bench
        self.heard: dict[MemberId, int] = {}

    def send(self, messages: Sequence[Message]) -> None:
        """Queue each message for its receiver."""
        for message in messages:
            frame = encode_message(
                message, lane=0, cluster=CLUSTER, incarnation=1, epoch=1, seq=1, heard=0
            )
            self._bench.network.append(decode_message(*decode_header(frame)))

    def receive(self, limit: int) -> list[Message]:
        """The bench delivers by itself."""
        del limit
        return []

    @property
    def inbox_empty(self) -> bool:
        """The bench delivers by itself."""
        return True

    def downs(self) -> list[PeerDown]:
        """Nothing is reported unless a test says so."""
        return []

    def incarnation(self, peer: MemberId) -> int:
        """Return the last process of a peer that was heard; 0 if none was."""
        return self.heard.get(peer, 0)

    def on_timer(self, now_ms: int) -> None:
        """Nothing is to be repaired."""


class FakeBulk:
    """Chunks go the way of all other messages."""

    def __init__(self, peers: FakePeers) -> None:
        self._peers = peers

    def open(self, peer: MemberId) -> None:
        """There is a lane already."""

    def send(self, chunk: InstallSnapshot) -> bool:
        """Queue a chunk for its receiver."""
        self._peers.send([chunk])
        return True

    def renew(self, peer: MemberId) -> None:
        """Nothing is wrong with it."""

    def shut(self, peer: MemberId) -> None:
        """It stays."""

    def receive(self, limit: int) -> list[InstallSnapshot]:
        """The bench delivers by itself."""
        del limit
        return []

    def on_timer(self, now_ms: int) -> None:
        """Nothing is to be repaired."""


class FakePort:
    """Replies and forwards of one node."""

    def __init__(self, bench: ServerBench, me: MemberId) -> None:
        self._bench = bench
        self._me = me

    def reply(self, client: bytes, reply: Reply) -> None:
        """Answer a client, or the node that forwarded."""
        self.reply_all(client, [reply])

    def reply_all(self, client: bytes, replies: list[Reply]) -> None:
        """Answer several requests in one frame."""
        self._bench.on_replies(self._me, client, replies)

    def forward(self, leader: MemberId, requests: list[Request]) -> bool:
        """Pass on to a node that is up and not cut off."""
        bench = self._bench
        if not bench.reachable(self._me, leader):
            return False
        bench.forwards.append((self._me, leader, requests))
        return True

    def reconnect(self, leader: MemberId, keep_until_ms: int) -> None:
        """Record the request for a new connection."""
        self._bench.reconnects.append((self._me, leader, keep_until_ms))


class ServerBench:
    """`nodes` servers with ids 1 … n. `answers[request_id]` holds the replies that clients got."""

    build = Build({"module bench": "#1"})  # of the nodes that start from now on

    def __init__(
        self,
        nodes: int,
        limits: Limits | None = None,
        *,
        settings: Settings | None = None,
        thorough: bool = True,
        machine: Callable[[], StateMachine] = KV,
        objects: Sequence[type] = (),
        keeps_files: bool = False,
    ) -> None:
        self.objects = objects  # of the nodes that start from now on
        self.machine = machine  # of the nodes that start from now on
        self.now_ms = 0
        self.slow_us = 0  # between two looks of a server at the clock that it works by
        self._work_us = 0
        self.ids = tuple(range(1, nodes + 1))
        self.network: list[Message] = []
        self.forwards: list[tuple[MemberId, MemberId, list[Request]]] = []
        self.reconnects: list[tuple[MemberId, MemberId, int]] = []
        self.answers: dict[int, list[Reply]] = defaultdict(list)
        self.notices: list[tuple[MemberId, Notice]] = []
        self.down: set[MemberId] = set()
        self.cut: set[MemberId] = set()
        self.slow: set[MemberId] = set()  # get one flush at a time, even if they have more to do
        self.servers: dict[MemberId, Server] = {}
        self._peers: dict[MemberId, FakePeers] = {}
        self._starts: Counter[MemberId] = Counter()
        self.boots: Counter[MemberId] = Counter()  # of each node's host
        self._next_id = 1
        self._settings = Settings() if settings is None else settings
        self.disks = {me: SimulatedDisk() for me in self.ids}
        self._directories = {me: TemporaryDirectories() for me in self.ids if keeps_files}
        for me in self.ids:
            self.disks[me].mkdir(Path(f"/n{me}"))
            self.servers[me] = self._server(me, limits or Limits(), thorough)

    def restart(self, me: MemberId, limits: Limits | None = None) -> None:
        """Start a node again: it keeps its log and snapshots, and loses the rest."""
        storage = self.servers[me].storage
        assert isinstance(storage, MemoryStorage)
        self.servers[me] = self._server(me, limits or Limits(), True, storage)

    def _server(
        self, me: MemberId, limits: Limits, thorough: bool, storage: MemoryStorage | None = None
    ) -> Server:
        storage = MemoryStorage(Configuration(self.ids)) if storage is None else storage
        store = SnapshotStore(Path(f"/n{me}/snap"), Identity(1, me), files=self.disks[me])
        raft = Raft(
            me,
            recover(storage, store),
            settings=self._settings._replace(lease=limits.lease_reads),
            codec=EntryCodec(),
            random=random.Random(me),
            now_ms=self.now_ms,
            thorough=thorough,
        )
        port, peers = FakePort(self, me), FakePeers(self)
        self._peers[me] = peers
        self._starts[me] += 1
        env = Environment(
            raft=raft,
            storage=storage,
            store=store,
            peers=peers,
            bulk=FakeBulk(peers),
            replies=port,
            forwards=port,
            report=ignore,
            on_notice=lambda notice: self.notices.append((me, notice)),
            clock_ns=self._clock_ns,
            wall_time_ns=clock.wall_time_ns,
            limits=limits,
        )
        return make_server(env, self.machine(), self.objects, self.ports(me))

    def ports(self, me: MemberId) -> UserCodePorts:
        """Return what a node that starts gets for the user's code."""
        return UserCodePorts(
            verification=self.verification(me),
            directories=self._directories.get(me),
            worker=self.worker(me),
        )

    def worker(self, me: MemberId) -> WorkerPort | None:
        """Return the worker of a node that starts, if it is to have one."""
        return None

    def verification(self, me: MemberId) -> VerificationPorts:
        """Return what a node that starts needs in order to settle."""
        boot_id = str(self.boots[me])
        return VerificationPorts(self.build, self._record_file(me), self._starts[me], str, boot_id)

    def _record_file(self, me: MemberId) -> VerifiedDigestFile:
        return VerifiedDigestFile(Path(f"/n{me}"), Identity(1, me), files=self.disks[me])

    def work_for(self, duration_ms: int) -> None:
        """Advance the clock that the servers work by."""
        self._work_us += 1000 * duration_ms

    def _clock_ns(self) -> int:
        self._work_us += self.slow_us
        return self._work_us * 1000

    def reachable(self, a: MemberId, b: MemberId) -> bool:
        """Whether something that `a` sends to `b` arrives."""
        gone = self.down | self.cut
        return a not in gone and b not in gone

    def on_replies(self, node: MemberId, client: bytes, replies: list[Reply]) -> None:
        """Replies to a node that forwarded go back through it; others are answers."""
        if client.startswith(b"node"):
            follower = int(client[4:])
            if self.reachable(node, follower):
                self.servers[follower].on_forward_replies(node, replies, now_ms=self.now_ms)
        else:
            for reply in replies:
                self.on_reply(node, client, reply)

    def on_reply(self, node: MemberId, client: bytes, reply: Reply) -> None:
        """Record the answer to a client."""
        self.answers[reply.request_id].append(reply)

    def request(
        self,
        node: MemberId,
        body: bytes,
        *,
        consistency: Consistency = Consistency.WRITE,
        flags: Flag = Flag.NONE,
        deadline_ms: int = 5000,
        named: tuple[int, int, int] = (0, 0, 0),
        max_staleness_ms: int = 0,
    ) -> int:
        """Send one client request to `node` and return its id.

        `named`: session, sequence, ack_below.
        """
        request_id = self._next_id
        self._next_id += 1
        request = Request(request_id, *named, deadline_ms, consistency, flags, body)
        request = request._replace(max_staleness_ms=max_staleness_ms)
        self.servers[node].on_requests(b"client", [request], now_ms=self.now_ms)
        return request_id

    def settle(self) -> None:
        """Flush and deliver until nothing moves."""
        while self.step():
            pass

    def step(self) -> bool:
        """Flush and deliver once; return whether anything moved."""
        for me, server in self.servers.items():
            while me not in self.down and server.flush(now_ms=self.now_ms):
                if me in self.slow:
                    break
            server.send_commits()
        network, self.network = self.network, []
        forwards, self.forwards = self.forwards, []
        for message in network:
            if self.reachable(message.src, message.dst):
                self._peers[message.dst].heard[message.src] = self._starts[message.src]
                self.servers[message.dst].on_message(message, now_ms=self.now_ms)
        for follower, leader, requests in forwards:
            client = b"node%d" % follower
            self.servers[leader].on_requests(client, requests, now_ms=self.now_ms)
        return bool(network or forwards)

    def run_for(self, duration_ms: int) -> None:
        """Let time pass, from deadline to deadline."""
        end_ms = self.now_ms + duration_ms
        self.settle()
        while self.now_ms < end_ms:
            up = [server for me, server in self.servers.items() if me not in self.down]
            next_ms = min(server.next_deadline_ms() for server in up)
            self.now_ms = min(max(next_ms, self.now_ms + 1), end_ms)
            for server in up:
                server.on_timer(now_ms=self.now_ms, inbox_empty=True)
            self.settle()

    def leader(self) -> MemberId:
        """Return the leader of the highest term among the nodes that are up and not cut off."""
        leaders = [
            (server.raft.term, me)
            for me, server in self.servers.items()
            if me not in self.down | self.cut and server.raft.role is Role.LEADER
        ]
        assert leaders, "no leader"
        return max(leaders)[1]

    def follower(self) -> MemberId:
        """Return a node that is up, not cut off, and does not lead."""
        leader = self.leader()
        return next(me for me in self.ids if me != leader and me not in self.down | self.cut)

    def only_answer(self, request_id: int) -> Reply:
        """Return the one answer to a request."""
        answers = self.answers[request_id]
        assert len(answers) == 1, (request_id, answers)
        return answers[0]
