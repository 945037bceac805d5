"""The base class of simulated clients."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from zraft.client.engine.core import ClientCore
from zraft.client.engine.nodes import Member
from zraft.client.engine.pending import FinishedRequest
from zraft.core.model import MemberId
from zraft.node.server.requests.tickets import tickets_of
from zraft.protocol.client import Flag, Reply, Request
from zraft.protocol.wire import decode_replies, decode_requests, encode_replies, encode_requests
from zraft.testing.rng import RandomStream
from zraft.testing.sim.checks.responses import ReplyChecks
from zraft.testing.sim.env.backlog import Backlog
from zraft.testing.sim.env.network import CLUSTER
lazy from zraft.testing.sim.scene import Scene

CONNECT_US = 300
SEND_US = 200


class ClientLink:
    """One direction between a client and a node, and its current faults."""

    def __init__(self, name: str, node: MemberId) -> None:
        self.name = name
        self.node = node
        self.backlog = Backlog()
        self.is_cut = False


class ClientShell(ABC):
    """Simulates the connections and timers of a `ClientCore`. Subclasses submit the requests."""

    _routing_prefix = b""

    def __init__(self, scene: Scene, number: int, draws: RandomStream) -> None:
        self.quiet = False
        self.idle_until_us = 0
        self.to = {node: ClientLink(f"c{number}->{node}", node) for node in scene.ids}
        self.back = {node: ClientLink(f"{node}->c{number}", node) for node in scene.ids}
        self._checks = ReplyChecks(scene)
        self._scheduler = scene.scheduler
        self._plan = scene.plan
        self._reach = scene.reach
        self._trace = scene.trace
        self._ids = scene.ids
        self._nodes = scene.nodes
        self._number = number
        self._draws = draws
        known = [Member(member_id, f"n{member_id}", "") for member_id in scene.ids]
        self._core = self._make_core(known)
        if number % 2:  # runs are short: the others mostly stay with ReadIndex
            self._core.confirmation.choice.survey_rounds = 1
        self._connected: dict[MemberId, int] = {}  # the incarnation of each connected node
        self._dead: set[MemberId] = set()  # whose connections are open, and carry nothing
        self._wake_us = -1

    def _make_core(self, known: list[Member]) -> ClientCore:
        return ClientCore(known, rng=self._draws)

    @property
    @abstractmethod
    def outstanding(self) -> int:
        """The number of requests that must still finish after the client stops submitting."""

    @abstractmethod
    def start(self) -> None:
        """Start submitting requests."""

    def quiesce(self) -> None:
        """Stop submitting new requests."""
        self.quiet = True

    @abstractmethod
    def _finish(self, finished: FinishedRequest) -> None:
        """Handle the end of a request."""

    def _on_sent(self, key: MemberId, requests: list[Request]) -> None:
        self._checks.on_sent(key, requests)

    def _on_received(self, key: MemberId, replies: list[Reply]) -> None:
        self._checks.on_replies(key, replies)

    def _puts_off[*Arguments](self, begin: Callable[[*Arguments], None], *args: *Arguments) -> bool:
        """During an idle stretch, schedule `begin(*args)` after it, and return True."""
        if self._scheduler.now_us >= self.idle_until_us:
            return False
        pause_us = self._draws.exponential(self._plan.think_us)
        self._scheduler.at(self.idle_until_us + pause_us, begin, *args)
        return True

    def _request(self, body: bytes, level: int, flags: Flag = Flag.NONE, **options: Any) -> int:
        """Submit a request now, with the plan's timeout; return its id. `_pump` sends it."""
        now_ms, timeout_ms = self._scheduler.now_us // 1000, self._plan.timeout_ms
        return self._core.submit(
            body, level, flags, timeout_ms=timeout_ms, now_ms=now_ms, **options
        )

    def _pump(self) -> None:
        scheduler, core = self._scheduler, self._core
        now_ms = scheduler.now_us // 1000
        for key, requests in core.outgoing(now_ms):
            self._on_sent(key, requests)
            if key in self._dead:
                continue
            usual_us = scheduler.now_us + SEND_US + self._draws.below(SEND_US)
            frame = key, self._connected.get(key), requests, scheduler.now_us
            scheduler.at(self.to[key].backlog.arrival_us(usual_us), self._arrive, frame)
        for key in core.take_connects():
            self._connected.pop(key, None)
            self._dead.discard(key)
            scheduler.after(CONNECT_US + self._draws.below(CONNECT_US), self._connect, key)
        for key in core.take_replacements():
            scheduler.after(CONNECT_US, self._connect_again, key)
        for finished in core.results():
            if isinstance(finished.outcome, Reply):
                self._checks.on_accepted(finished.outcome)
            self._finish(finished)
        deadline_ms = core.next_deadline_ms()
        if deadline_ms is None:
            return
        when_us = max(deadline_ms * 1000, scheduler.now_us + 1)
        if self._wake_us <= scheduler.now_us or when_us < self._wake_us:
            self._wake_us = when_us
            scheduler.at(when_us, self._on_wake)

    def _on_wake(self) -> None:
        if self._scheduler.now_us == self._wake_us:
            self._pump()

    def _connect(self, key: MemberId) -> None:
        node = self._nodes[key]
        now_ms = self._scheduler.now_us // 1000
        if not self._reaches(key):
            return  # no handshake: the core opens a new connection after waiting long enough
        if node.server is None:
            self._core.on_disconnected(key, now_ms)
        else:
            self._connected[key] = node.incarnation
            self._core.on_connected(key, now_ms)
        self._scheduler.events += 1
        self._pump()

    def _reaches(self, key: MemberId) -> bool:
        node = self._nodes[key]
        is_cut = self.to[key].is_cut or self.back[key].is_cut
        return node.has_power and not (node.paused or is_cut)

    def _connect_again(self, key: MemberId) -> None:
        """Let a second connection take over. If it fails, the first one stays, as in `Sockets`."""
        node = self._nodes[key]
        is_wanted = key in self._connected and self._core.nodes[key].silent
        if not is_wanted or node.server is None or not self._reaches(key):
            return
        if key in self._dead:
            self._dead.remove(key)
            self._reach("dead_connection_replaced")
        self._connected[key] = node.incarnation
        self._core.on_replaced(key, self._scheduler.now_us // 1000)
        self._scheduler.events += 1
        self._pump()

    def silence(self, key: MemberId) -> bool:
        """Let a connection carry nothing any more, not even its end; False if there is none."""
        if key in self._connected:
            self._dead.add(key)
        return key in self._connected

    def on_node_lost(self, key: MemberId) -> None:
        """Handle the end of a node's process; a connection made since then is a different one."""
        incarnation = None if key in self._dead else self._connected.get(key)
        if incarnation is not None and (
            self._nodes[key].server is None or self._nodes[key].incarnation != incarnation
        ):
            self._disconnect(key)

    def mend(self, link: ClientLink) -> None:
        """End the faults of a link; after a cut, its connection is reset."""
        was_cut, link.is_cut, link.backlog.delay_us = link.is_cut, False, 0
        if was_cut and link.node in self._connected:
            self._disconnect(link.node)

    def _disconnect(self, key: MemberId) -> None:
        del self._connected[key]
        self._dead.discard(key)
        self._core.on_disconnected(key, self._scheduler.now_us // 1000)
        self._scheduler.events += 1
        self._pump()

    def _delivers(self, link: ClientLink, sent_us: int) -> bool:
        """Return whether a frame that has reached the end of a link arrives."""
        if link.is_cut:
            self._reach("client_frame_lost")
        elif self._scheduler.now_us - sent_us > self._plan.settings.election_max_ms * 1000:
            self._reach("client_frame_late")
        return not link.is_cut

    def _arrive(self, args: tuple[MemberId, int | None, list[Request], int]) -> None:
        """Deliver a frame of requests to a node, if the process that it was sent to still runs."""
        key, incarnation, requests, sent_us = args
        node = self._nodes[key]
        if node.server is None or node.incarnation != incarnation:
            return
        if not self._delivers(self.to[key], sent_us):
            return
        self._scheduler.events += 1
        if self._plan.codec:
            _, requests = decode_requests(encode_requests(CLUSTER, requests))
        if any(len(run.requests) > 1 for run in tickets_of(b"", requests, 0)):
            self._reach("run_of_writes")
        node.on_requests(b"%sc%d.%d" % (self._routing_prefix, self._number, incarnation), requests)

    def on_replies(self, args: tuple[MemberId, int, list[Reply], int]) -> None:
        """Deliver a frame of replies, unless its connection ended."""
        key, incarnation, replies, sent_us = args
        if key in self._dead or self._connected.get(key) != incarnation:
            return
        if not self._delivers(self.back[key], sent_us):
            return
        self._scheduler.events += 1
        if self._plan.codec:
            _, replies = decode_replies(encode_replies(CLUSTER, replies))
        self._on_received(key, replies)
        counters = self._core.counters
        before = counters["reads_witnessed"], counters["reads_unconfirmed"]
        self._core.on_replies(key, CLUSTER, replies, self._scheduler.now_us // 1000)
        if counters["reads_unconfirmed"] > before[1]:
            self._reach("witness_disagreed")
        elif counters["reads_witnessed"] > before[0]:
            self._reach("witnessed_read")
        self._pump()
