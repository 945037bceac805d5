"""Watched queries: the client's loop and core, and three servers, on one virtual clock."""

import random
import time
import types

import pytest

import zraft
from examples.bank import Bank
from examples.inventory import Inventory
from tests.support.server_bench import CLUSTER, ServerBench
from zraft import clock
from zraft.client.aio.factories import AsyncFactories
from zraft.client.engine.core import ClientCore
from zraft.client.engine.nodes import WATCH_MS, Member
from zraft.client.values.arguments import to_timeout_ms
from zraft.client.values.results import call_result
from zraft.core.model import Settings
from zraft.core.notices import SnapshotInstalled
from zraft.machine.kv.commands import encode_put
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.machine.objects.machine import ObjectMachine
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.server.reads import watched_queries
from zraft.node.server.reads.watched_queries import SLICE_NS
from zraft.node.server.reads.watches import MAX_ANSWERS
from zraft.protocol.client import Code, Consistency, Flag
from zraft.protocol.entries import pack
from zraft.protocol.watched_queries import WatchedQuery, decode_query_news

STEP_MS = 20
RUNS = []  # the name and cost in microseconds of each run of `Shop.count`


class Shop(zraft.Replicated):
    stock: dict[str, int]

    @zraft.command
    def add(self, sku: str) -> int:
        self.stock[sku] = self.stock.get(sku, 0) + 1
        return self.stock[sku]

    @zraft.query
    def count(self, sku: str, name: str = "", cost_us: int = 0) -> int:
        RUNS.append((name, cost_us))
        return self.stock.get(sku, 0)

    @zraft.query
    def room(self, sku: str) -> int:
        if self.stock.get(sku, 0) > 1:
            raise OverflowError(sku)
        return 1 - self.stock.get(sku, 0)

    @zraft.query
    def now(self, ctx: zraft.Ctx) -> float:
        return ctx.now

    @zraft.query
    def padding(self, size: int) -> bytes:
        return bytes(size)


def call_of(name, *args):
    return encode_call(Shop, newest_methods(Shop)[name], *args)


@types.coroutine
def next_step():
    yield


class Client(AsyncFactories):
    """The real API and core. Its coroutines advance with each step of the world."""

    _found = subscribe = run_until = run_in_background = make_event = None

    def __init__(self, bench, seed):
        super().__init__()
        self.bench, self.timeout, self._closed, self.finished = bench, 5.0, False, {}
        members = [Member(one, f"n{one}", "") for one in bench.ids]
        self.core = ClientCore(members, rng=random.Random(seed), cluster=CLUSTER)

    async def call(self, body, consistency, *, flags=0, timeout=None, at=None, **options):  # noqa: ASYNC109
        request_id = self.core.submit(
            body,
            consistency,
            flags,
            timeout_ms=to_timeout_ms(self.timeout if timeout is None else timeout),
            now_ms=self.bench.now_ms,
            target=at,
            **options,
        )
        while request_id not in self.finished:
            await next_step()
        return call_result(self.core, self.finished.pop(request_id))

    async def sleep(self, seconds):
        until_ms = self.bench.now_ms + 1000 * seconds
        while self.bench.now_ms < until_ms:
            await next_step()


class World:
    """Time passes in a query only as its argument `cost_us` says."""

    def __init__(self, monkeypatch, limits=None, *, seed=1, machine=lambda: ObjectMachine(Shop)):
        self.blocks = self.descheduled = False
        self.objects = [Shop] if machine is KV else []
        monkeypatch.setattr(ServerBench, "_clock_ns", lambda _: self.wall_ns())
        settings = Settings(level=NEWEST.number, trailing_entries=0, trailing_bytes=0, held_bytes=0)
        bench = self.bench = ServerBench(
            3, limits, settings=settings, machine=machine, objects=self.objects
        )
        monkeypatch.setattr(clock, "now_ms", lambda: bench.now_ms)
        for server in bench.servers.values():
            server.routing.queries._usage = self.usage
        bench.run_for(1000)
        self.client, self.tasks, self.inbox = Client(bench, seed), [], []
        self.alter = lambda request: request
        self._on_reply, bench.on_reply = bench.on_reply, self.on_reply
        RUNS.clear()

    def wall_ns(self):
        return 1000 * sum(cost for _, cost in RUNS) + self.descheduled * 10**9 * len(RUNS)

    def usage(self):
        return (0, len(RUNS)) if self.blocks else (1000 * sum(cost for _, cost in RUNS), 0)

    def on_reply(self, node, client, reply):
        if client == b"watcher":
            self.inbox.append((node, reply))
        else:
            self._on_reply(node, client, reply)

    def follow(self, values):
        """Return the list that collects what a watch yields, and then its error or "end"."""
        seen = []

        async def collect():
            try:
                async for value in values:
                    seen.append(value)
                seen.append("end")
            except (zraft.ZraftError, OverflowError) as error:
                seen.append(error)

        self.tasks.append(collect())
        return seen

    def add(self, sku="apple"):
        call = call_of("add", sku)
        body = encode_addressed("Shop", call) if self.objects else call
        self.bench.request(self.bench.leader(), body)
        self.run_for(5 * STEP_MS)

    def run_for(self, duration_ms):
        bench, core = self.bench, self.client.core
        for _ in range(duration_ms // STEP_MS):
            for node, reply in self.inbox:
                core.on_replies(node, CLUSTER, [reply], bench.now_ms)
            self.inbox.clear()
            self.client.finished |= {one.request_id: one for one in core.results()}
            for task in self.tasks[:]:
                try:
                    task.send(None)
                except StopIteration:
                    self.tasks.remove(task)
            for node in core.take_connects():
                core.on_connected(node, bench.now_ms)
            for node, requests in core.outgoing(bench.now_ms):
                if node not in bench.down:
                    altered = [*map(self.alter, requests)]
                    bench.servers[node].on_requests(b"watcher", altered, now_ms=bench.now_ms)
            bench.run_for(STEP_MS)

    def ask(self, node, query, seen=b""):
        """Send one request without the client."""
        body, flags = pack(WatchedQuery(query, seen)), Flag.WAIT | Flag.QUERY
        return self.bench.request(node, body, consistency=Consistency.LINEARIZABLE, flags=flags)

    def serving(self):
        return [me for me, one in self.bench.servers.items() if one.routing.queries.pending]


@pytest.fixture
def world(monkeypatch):
    return World(monkeypatch)


def test_a_watch_gives_the_value_and_then_only_changes(world):
    seen = world.follow(world.client.watch(Shop, within=8).count("apple"))
    world.run_for(200)
    world.add("pear")
    world.run_for(2 * WATCH_MS)
    assert seen == [0]
    world.add()
    assert seen == [0, 1]
    world.run_for(2 * WATCH_MS)
    assert seen == [0, 1, "end"]
    assert not any(server.routing.outcomes.watches for server in world.bench.servers.values())


def test_the_first_value_comes_however_short_the_watch(world):
    seen = world.follow(world.client.watch(Shop, within=0).count("apple"))
    world.run_for(200)
    assert seen == [0, "end"]


def test_an_exception_of_the_query_ends_the_loop(world):
    seen = world.follow(world.client.watch(Shop).room("apple"))
    world.run_for(200)
    world.add()
    world.add()
    assert [*map(repr, seen)] == ["1", "0", "OverflowError('apple')"]


def test_a_custom_state_machine_can_be_watched(monkeypatch):
    world = World(monkeypatch, machine=Bank)
    deposit = b'{"type":"deposit","account":"ada","amount":5}'
    world.bench.request(world.bench.leader(), deposit)
    seen = world.follow(world.client.watch_query(b"ada"))
    world.run_for(200)
    world.bench.request(world.bench.leader(), deposit)
    world.run_for(200)
    assert seen == [b"5", b"10"]


def test_writes_to_the_store_run_no_query_but_log_time_arrives(monkeypatch):
    world = World(monkeypatch, machine=KV)
    counts = world.follow(world.client.watch(Shop).count("apple"))
    times = world.follow(world.client.watch(Shop).now())
    world.run_for(300)
    world.add()
    RUNS.clear()
    for _ in range(5):
        world.bench.request(world.bench.leader(), encode_put(b"k", b"v"))
        world.run_for(STEP_MS)
    assert RUNS == []
    world.run_for(WATCH_MS + 200)
    assert counts == [0, 1]
    assert times[-1] == world.bench.servers[1].replica.applied.now > times[-2]


def test_a_request_sees_the_log_time_that_passed_while_nothing_was_watched(monkeypatch):
    world = World(monkeypatch, machine=KV)
    bench, query = world.bench, encode_addressed("Shop", call_of("now"))
    first = world.ask(1, query)
    bench.run_for(100)
    seen = decode_query_news(bench.only_answer(first).body).fingerprint
    bench.request(1, encode_put(b"k", b"v"))
    bench.run_for(100)
    second = world.ask(1, query, seen)
    bench.run_for(100)
    assert decode_query_news(bench.only_answer(second).body).fingerprint not in (b"", seen)


def test_a_class_that_the_cluster_lacks_is_named(monkeypatch):
    world = World(monkeypatch, machine=KV)
    seen = world.follow(world.client.watch(Inventory).count("apple"))
    world.run_for(300)
    assert [type(one) for one in seen] == [zraft.Unsupported]
    assert "no class Inventory; it holds Shop" in seen[0].why


def test_mistakes_are_refused_at_the_call(world):
    watch = world.client.watch
    with pytest.raises(TypeError, match=r"client\.kv\.watch watches keys"):
        watch("user/")
    with pytest.raises(TypeError, match="no option consistency"):
        watch(Shop, consistency="stale")
    with pytest.raises(zraft.ControlError, match="impossible"):
        watch(Shop, within=-1)
    with pytest.raises(AttributeError, match="add is not a query"):
        watch(Shop).add("apple")
    with pytest.raises(TypeError, match="argument sku"):
        watch(Shop).count(3)
    with pytest.raises(TypeError, match="bytes, not str"):
        world.client.watch_query("ada")


def test_a_malformed_request_is_refused(world):
    flags, read = Flag.WAIT | Flag.QUERY, Consistency.LINEARIZABLE
    malformed = world.bench.request(1, b"\xc1", consistency=read, flags=flags)
    write = world.bench.request(1, pack(WatchedQuery(call_of("add", "a"))), flags=flags)
    world.run_for(100)
    assert [world.bench.only_answer(one).code for one in (malformed, write)] == [Code.INVALID] * 2


def test_a_watch_cannot_run_a_command(world):
    """It passes as a read, so a key that may only read could otherwise write."""
    world.ask(1, call_of("add", "apple"))
    seen = world.follow(world.client.watch(Shop, at="n1").count("apple"))
    world.run_for(200)
    assert seen == [0]


def test_a_watch_leaves_a_node_that_is_cut_off(world):
    seen = world.follow(world.client.watch(Shop).count("apple"))
    world.run_for(200)
    world.bench.cut.update(world.serving())
    world.run_for(700)
    world.add()
    world.run_for(WATCH_MS - 1200)
    assert seen == [0, 1]


@pytest.mark.slow
def test_an_outage_ends_a_watch_unless_it_keeps_waiting(world):
    brief = world.follow(world.client.watch(Shop, timeout=1).count("apple"))
    patient = world.follow(world.client.watch(Shop, timeout=1, keep_waiting=True).count("apple"))
    world.run_for(200)
    world.bench.cut.update(world.bench.ids)
    world.run_for(8000)
    world.bench.cut.clear()
    world.run_for(2000)
    world.add()
    assert [type(one) for one in brief] == [int, zraft.Unavailable]
    assert patient == [0, 1]


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "options"), [(1, {}), (2, {"machine": KV})], ids=["alone", "beside the store"]
)
def test_under_faults_values_never_go_back_and_reach_the_last(monkeypatch, seed, options):
    """Nodes lag, stop, lose their memory and install snapshots, and watches move between them."""
    limits = Limits(snapshots=SnapshotLimits(min_log_bytes=400))
    world, rng = World(monkeypatch, limits, seed=seed, **options), random.Random(seed)
    bench, client = world.bench, world.client
    newest, last, is_calm = 0, {}, False

    async def write():
        nonlocal newest
        while not is_calm:
            count = await client.proxy(Shop, timeout=60).add("apple")
            newest = max(newest, count)

    async def watch(name, pause):
        nonlocal newest
        at = name if name in {"n1", "n2", "n3"} else None
        floor = newest
        async for count in client.watch(Shop, at=at, timeout=2, keep_waiting=True).count("apple"):
            assert count >= floor, "older than what this client had written or read"
            assert count > last.get(name, -1)
            last[name], newest = count, max(newest, count)
            await client.sleep(rng.random() * pause)
            floor = newest

    world.tasks += [write(), watch("eager", 0), watch("slow", 1)]
    world.tasks += [watch(f"n{one}", 0.5) for one in bench.ids]
    for _ in range(8):
        victim = rng.choice([bench.leader(), rng.choice(bench.ids)])
        struck = rng.choice([bench.cut, bench.down])
        struck.add(victim)
        world.run_for(rng.randrange(700, 1500))
        if rng.random() < 0.3:
            bench.restart(victim, limits)
        struck.clear()
        world.run_for(800)
    is_calm = True
    world.run_for(3 * WATCH_MS)  # a request that a node has dropped takes 4 s to time out
    assert newest > 50
    assert [*last.values()] == [newest] * 5
    assert any(type(notice) is SnapshotInstalled for _, notice in bench.notices)


def test_watchers_of_one_query_share_its_runs_and_an_idle_state_needs_none(world):
    watches = [world.follow(world.client.watch(Shop, at="n1").count("apple")) for _ in range(20)]
    world.run_for(2 * WATCH_MS + 200)
    assert len(RUNS) == 1
    world.add()
    assert len(RUNS) == 2
    assert watches == [[0, 1]] * 20


def turns(world, node, count):
    """Write before each of some turns of the leader; return the runs of each turn."""
    bench, found = world.bench, []
    server, registry = bench.servers[node], bench.servers[node].routing.queries
    for _ in range(count):
        server.replica.applied = server.replica.applied._replace(
            index=server.replica.applied.index + 1
        )
        RUNS.clear()
        assert registry.answers(world.wall_ns, has_leader=True) == []
        found.append(RUNS[:])
    return found


def test_queries_share_the_slice_by_their_cost_and_none_starves(world):
    names = {"cheap": 100} | {f"costly{number}": 2000 for number in range(20)}
    for name, cost_us in names.items():
        world.follow(world.client.watch(Shop, at="n1").count("apple", name, cost_us))
    world.run_for(200)
    found = turns(world, 1, 10)
    assert all(1000 * sum(cost for _, cost in runs[:-1]) < SLICE_NS for runs in found)
    assert {name for runs in found for name, _ in runs} == names.keys()
    assert sum(("cheap", 100) in runs for runs in found) >= 7


@pytest.mark.parametrize("blocks", [False, True], ids=["computes", "sleeps"])
def test_a_query_that_keeps_exceeding_the_slice_ends_only_its_own_watch(world, blocks):
    world.blocks = blocks
    slow = world.follow(world.client.watch(Shop).count("apple", "slow", 6000))
    fine = world.follow(world.client.watch(Shop).count("apple", "fine", 4000))
    world.run_for(200)
    for _ in range(4):
        world.add()
    assert fine == [0, 1, 2, 3, 4]
    *values, error = slow
    assert (values, type(error)) == ([0, 1], zraft.InvalidCommand)
    assert "too slow" in error.what
    assert "longer than 5 ms; its last run took 6.0 ms" in error.why


@pytest.mark.parametrize(("cost_us", "ends"), [(5_000, False), (5_001, True), (5_000_000, True)])
def test_a_query_may_take_5_ms(world, cost_us, ends):
    seen = world.follow(world.client.watch(Shop).count("apple", "", cost_us))
    world.run_for(200)
    for _ in range(4):
        world.add()
    assert type(seen[-1]) is (zraft.InvalidCommand if ends else int)


def test_a_node_that_is_descheduled_in_every_run_ends_no_watch(world):
    world.descheduled = True
    seen = world.follow(world.client.watch(Shop).count("apple"))
    world.run_for(200)
    for _ in range(5):
        world.add()
    assert seen == [0, 1, 2, 3, 4, 5]


def test_the_real_usage_tells_a_sleep_from_work():
    cpu_ns, blocks = clock.thread_usage()
    time.sleep(0.005)
    assert clock.thread_usage()[1] > blocks
    assert clock.thread_usage()[0] > cpu_ns


@pytest.mark.parametrize(("size", "per_turn"), [(1, MAX_ANSWERS), (600_000, 2)])
def test_replies_leave_in_portions_and_no_query_runs_meanwhile(world, size, per_turn):
    bench = world.bench
    node = bench.leader()
    asked = [world.ask(node, call_of("padding", size)) for _ in range(2 * per_turn + 1)]
    world.ask(node, call_of("count", "apple"))
    server, counts = bench.servers[node], []
    flush = server.flush

    def counting_flush(*, now_ms):
        more = flush(now_ms=now_ms)
        counts.append((sum(bool(bench.answers[one]) for one in asked), len(RUNS)))
        return more

    server.flush = counting_flush
    bench.settle()
    assert sorted({*counts} - {(0, 0)}) == [(per_turn, 0), (2 * per_turn, 0), (len(asked), 1)]


def test_the_number_and_size_of_watched_queries_are_bounded(monkeypatch):
    monkeypatch.setattr(watched_queries, "MAX_HELD_BYTES", 1000)
    monkeypatch.setattr(watched_queries, "MAX_IDLE", 2)
    world = World(monkeypatch, Limits(max_waiting_requests=3))
    bench, hold = world.bench, holder(world)
    assert [hold("a" * 600), hold("b" * 600)] == [[], [Code.BUSY]]
    assert [hold("c"), hold("d"), hold("e")] == [[], [], [Code.BUSY]]
    bench.run_for(6000)
    registry = bench.servers[1].routing.queries
    assert (len(registry.pending), len(registry._idle), registry._held_bytes) == (0, 2, 0)


def holder(world):
    """Return a function that watches an unchanged count, and returns the codes of the replies."""
    bench, first = world.bench, world.ask(1, call_of("count", "a"))
    bench.settle()
    seen = decode_query_news(bench.only_answer(first).body).fingerprint

    def hold(sku):
        asked = world.ask(1, call_of("count", sku), seen)
        bench.settle()
        return [reply.code for reply in bench.answers[asked]]

    return hold


@pytest.mark.parametrize("count", [4, 200])
def test_many_watched_queries_leave_room_for_writes(monkeypatch, count):
    world = World(monkeypatch, Limits(max_waiting_requests=3))
    hold = holder(world)
    assert [hold("a") for _ in range(count)] == [[]] * 3 + [[Code.BUSY]] * (count - 3)
    write = world.bench.request(1, call_of("add", "a"))
    world.run_for(100)
    assert world.bench.only_answer(write).code == Code.OK


def test_the_bytes_of_watched_queries_count_together(world, monkeypatch):
    hold = holder(world)
    assert hold("a" * 300) == []
    held_bytes = world.bench.servers[1].routing.queries._held_bytes
    monkeypatch.setattr(watched_queries, "MAX_HELD_BYTES", 2 * held_bytes)
    assert [hold("b" * length) for length in (301, 500_000, 300)] == [[Code.BUSY]] * 2 + [[]]


def test_a_node_that_stops_hands_its_watches_over(world):
    seen = world.follow(world.client.watch(Shop).count("apple"))
    world.run_for(200)
    (node,) = world.serving()
    world.bench.servers[node].prepare_stop()
    world.run_for(200)
    assert len(world.serving()) == 1
    assert world.serving() != [node]
    assert seen == [0]


def test_a_thrifty_leader_delays_no_change_for_a_query_that_has_long_been_watched(world):
    bench = world.bench
    leader, follower = bench.leader(), bench.follower()
    state = bench.servers[leader].raft.state
    state.settings = state.settings._replace(thrifty=True)
    first = world.ask(follower, call_of("count", "apple"))
    bench.settle()
    seen = decode_query_news(bench.only_answer(first).body).fingerprint
    watch = world.ask(follower, call_of("count", "apple"), seen)
    for _ in range(30):
        bench.request(leader, call_of("add", "pear"))
        bench.run_for(30)
    assert not bench.answers[watch]
    bench.request(leader, call_of("add", "apple"))
    bench.settle()
    assert bench.only_answer(watch).code == Code.OK
