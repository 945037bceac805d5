"""Long subscriptions: a client core and three servers, on one virtual clock."""

import random
from itertools import pairwise

import pytest

from tests.support.server_bench import CLUSTER, ServerBench
from zraft.client.engine.core import ClientCore
from zraft.client.engine.nodes import SILENCE_MS, WATCH_MS, Member
from zraft.client.engine.subscriptions import KEEP_ALIVE_WAIT_MS, TICK_MS
from zraft.client.values.watches import WatchPosition
from zraft.core.model import Settings
from zraft.errors import Unavailable, ZraftError
from zraft.machine.kv.commands import encode_compact, encode_put
from zraft.machine.kv.results import decode_changes_result
from zraft.machine.levels import NEWEST
from zraft.node.server.ports import Limits
from zraft.protocol.client import KEPT_MS, Code, Consistency, Flag
from zraft.testing.planted_bugs.catalog import planted

STEP_MS = 50
HOUR_MS = 3_600_000


class Watcher:
    """What `kv.changes` does: it subscribes again whenever a subscription ends without an error."""

    def __init__(self, world, key, *, wait_ms=HOUR_MS, timeout_ms=5000, **options):
        self.world = world
        self.options = {"wait_ms": wait_ms, "timeout_ms": timeout_ms, **options}
        self.position = WatchPosition(key, world.revision + 1)
        self.through = world.revision
        self.revisions, self.heard_ms, self.error = [], [], None
        self.subscribe()

    def subscribe(self):
        self.subscription = self.world.core.subscribe(
            self.position.question(), now_ms=self.world.bench.now_ms, **self.options
        )

    def read(self):
        while self.subscription.news:
            outcome = self.subscription.news.popleft().outcome
            if isinstance(outcome, ZraftError):
                self.error = outcome
                continue
            changes = self.position.take(decode_changes_result(outcome.body))
            self.revisions += [event.revision for event in changes.events]
            self.through = max(self.through, changes.through)
            self.heard_ms.append(self.world.bench.now_ms)
        if self.subscription.has_ended and self.error is None:
            self.subscribe()


class World:
    """A client whose first choice is a follower, and the messages between it and the nodes."""

    def __init__(self, limits=None):
        bench = self.bench = ServerBench(3, limits, settings=Settings(level=NEWEST.number))
        bench.run_for(1000)
        members = [Member(one, f"n{one}", "") for one in bench.ids]
        self.core = ClientCore(members, rng=random.Random(1), cluster=CLUSTER)
        self.core.nodes.leave(self.core.nodes[bench.leader()])
        self.watchers, self.sent, self.inbox = [], [], []
        self.paused = set()
        self.alter = lambda request: request
        self.revision = 1
        self._on_reply, bench.on_reply = bench.on_reply, self.on_reply
        self.put(b"start")

    def on_reply(self, node, client, reply):
        if client != b"watcher":
            self._on_reply(node, client, reply)
        elif node not in self.paused:
            self.inbox.append((node, reply))

    def watch(self, key=b"k", **options):
        self.watchers.append(Watcher(self, key, **options))
        return self.watchers[-1]

    def put(self, key):
        self.bench.request(self.bench.leader(), encode_put(key, b"v"))
        self.bench.run_for(STEP_MS)
        self.revision += 1
        return self.revision

    def run_for(self, duration_ms):
        bench, core = self.bench, self.core
        for _ in range(duration_ms // STEP_MS):
            for node, reply in self.inbox:
                core.on_replies(node, CLUSTER, [reply], bench.now_ms)
            self.inbox.clear()
            for watcher in self.watchers:
                watcher.read()
            self.send()
            for node in core.take_connects():
                core.on_connected(node, bench.now_ms)
            self.send()
            bench.run_for(STEP_MS)

    def send(self):
        now_ms = self.bench.now_ms
        for node, requests in self.core.outgoing(now_ms):
            self.sent += [(node, request) for request in requests]
            if node not in self.paused:
                altered = [one for one in map(self.alter, requests) if one is not None]
                self.bench.servers[node].on_requests(b"watcher", altered, now_ms=now_ms)

    @property
    def node(self):
        """The node that got the latest subscription."""
        return self.sent_with(Flag.SUBSCRIBE)[-1]

    def sent_with(self, flag):
        return [node for node, request in self.sent if request.flags & flag]

    def held(self):
        """Return how many subscriptions the nodes have."""
        registries = [server.routing.watching for server in self.bench.servers.values()]
        tickets = [ticket for registry in registries for ticket in registry.waiting()]
        return sum(bool(ticket.request.flags & Flag.SUBSCRIBE) for ticket in tickets)


@pytest.mark.slow
@pytest.mark.parametrize("timeout_ms", [1000, 60_000])
def test_idle_watches_share_one_keep_alive_even_on_a_full_node(timeout_ms):
    world = World(Limits(max_waiting_requests=50))
    watchers = [world.watch(b"k%02d" % n, timeout_ms=timeout_ms, progress=False) for n in range(50)]
    world.run_for(10 * TICK_MS + STEP_MS)
    assert len(world.sent_with(Flag.SUBSCRIBE)) == 50
    assert len(world.sent_with(Flag.KEEP_ALIVE)) == 1 + 5
    assert not any(watcher.heard_ms for watcher in watchers)
    revision = world.put(b"k07")
    world.run_for(STEP_MS)
    assert [watcher.revisions for watcher in watchers if watcher.heard_ms] == [[revision]]


@pytest.mark.slow
def test_progress_comes_every_two_seconds_and_does_not_pile_up():
    world = World()
    watcher, start_ms = world.watch(), world.bench.now_ms
    revision = world.put(b"other")
    world.run_for(8000)
    times_ms = [start_ms, *watcher.heard_ms]
    gaps_ms = [later - earlier for earlier, later in pairwise(times_ms)]
    assert len(gaps_ms) == 4
    assert max(gaps_ms) <= WATCH_MS + 3 * STEP_MS
    assert watcher.through == revision
    world.watchers.clear()
    world.run_for(8000)
    assert len(watcher.subscription.news) == 1


@pytest.mark.slow
def test_subscription_ends_in_time():
    world = World()
    subscription = world.watch(wait_ms=6000).subscription
    world.run_for(4000)
    assert not subscription.has_ended
    world.run_for(2000)
    assert subscription.has_ended
    assert world.watchers[0].error is None


@pytest.mark.slow
def test_node_frees_what_was_cancelled_and_what_a_departed_client_had():
    world = World()
    first, _ = world.watch(), world.watch()
    world.run_for(3000)
    world.watchers.remove(first)
    world.core.cancel(first.subscription.request_id)
    world.run_for(TICK_MS + STEP_MS)
    assert world.held() == 1
    world.bench.run_for(KEPT_MS + STEP_MS)
    assert world.held() == 0
    registry = world.bench.servers[world.node].routing.watching
    assert len(registry) == 0
    assert not any(vars(registry._subscriptions).values())


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["paused", "isolated", "lost"])
@pytest.mark.parametrize("after_ms", [4000, 4900, 5700])
def test_watch_moves_within_three_seconds_and_resumes_after_its_progress(trouble, after_ms):
    """The revision at which it subscribed has long been compacted."""
    world = World()
    watcher = world.watch(progress=False)
    world.run_for(STEP_MS)
    first = world.put(b"k")
    old = [world.put(b"other") for _ in range(3)]
    world.bench.request(world.bench.leader(), encode_compact(old[-1]))
    world.run_for(after_ms)
    node = world.node
    if trouble == "isolated":
        world.bench.cut = {node}
    else:
        world.paused = {node}
    if trouble == "lost":
        world.core.on_disconnected(node, world.bench.now_ms)
    second = world.put(b"k")
    world.run_for(WATCH_MS + SILENCE_MS + 2 * STEP_MS)
    assert (watcher.revisions, watcher.error) == ([first, second], None)
    assert world.node != node


@pytest.mark.slow
def test_timeout_counts_from_the_last_confirmation_and_leaves_a_recent_position():
    world = World()
    watcher = world.watch(timeout_ms=1000, progress=False)
    revision = world.put(b"other")
    world.run_for(4 * TICK_MS + KEEP_ALIVE_WAIT_MS + 2 * STEP_MS)
    world.paused = set(world.bench.ids)
    world.run_for(WATCH_MS + 1000 - 2 * STEP_MS)
    assert watcher.error is None
    world.run_for(4 * STEP_MS)
    assert isinstance(watcher.error, Unavailable)
    assert watcher.through == revision


def revisions_after_a_dropped_reply():
    """Return the revisions of two changes, and those that their watcher heard of."""
    world = World()
    watcher = world.watch(timeout_ms=60_000)
    world.run_for(3000)
    written = [world.put(b"k")]
    assert Code.PART in [reply.code for _, reply in world.inbox]
    world.inbox.clear()  # as a node does whose socket is full
    world.run_for(3000)
    written.append(world.put(b"k"))
    world.run_for(STEP_MS * 4)
    return written, watcher.revisions


@pytest.mark.slow
def test_progress_does_not_hide_a_dropped_reply():
    written, heard = revisions_after_a_dropped_reply()
    assert heard == written
    with planted("progress-hides-a-dropped-reply"):
        written, heard = revisions_after_a_dropped_reply()
    assert heard == written[1:]


def test_subscription_that_the_node_does_not_have_is_sent_again():
    world = World()
    world.alter = lambda request: None
    watcher = world.watch(timeout_ms=60_000)
    world.run_for(STEP_MS)
    world.alter = lambda request: request
    revision = world.put(b"k")
    world.run_for(2 * TICK_MS)
    assert watcher.revisions == [revision]


@pytest.mark.slow
def test_node_without_keep_alives_gets_one_and_then_short_subscriptions():
    world = World()
    world.alter = lambda request: request._replace(flags=request.flags & ~int(Flag.KEEP_ALIVE))
    watcher = world.watch()
    world.run_for(7000)
    revision = world.put(b"k")
    world.run_for(STEP_MS)
    assert len(world.sent_with(Flag.KEEP_ALIVE)) == 1
    assert len(world.sent_with(Flag.SUBSCRIBE)) == 4
    assert (watcher.revisions, watcher.error) == ([revision], None)


def test_malformed_keep_alive_is_refused():
    bench = World().bench
    flags, read = Flag.WAIT | Flag.KEEP_ALIVE, Consistency.LINEARIZABLE
    request = bench.request(bench.leader(), b"\x91\x91\xff", consistency=read, flags=flags)
    reply = bench.only_answer(request)
    assert (reply.code, reply.body) == (Code.INVALID, b"a keep-alive is malformed")
