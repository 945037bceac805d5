"""Watches that share feeds: each gets its own events, and the node's work does not grow."""

import asyncio
import random
from collections import Counter, defaultdict
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from tests.support.kv_store import Store
from tests.support.traced_memory import traced_memory
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import NO_LEADER, CompactedError, RpcError
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services import feed
from zraft.etcd.services.watch import FEED_FAILED, MANY_WATCHES, NO_WATCH, WatchService
from zraft.machine.base import CommandError
from zraft.machine.kv import watch as kv_watch
from zraft.machine.kv.commands import Put, Txn, encode_compact, in_range
from zraft.machine.kv.refusals import oldest_revision
from zraft.machine.kv.results import decode_changes_result


class Node:
    """A backend on a real store."""

    def __init__(self):
        self.store, self.counts, self.failures = Store(), Counter(), []
        self.revision = 0
        self.budget = MemoryBudget(1 << 30)
        self.service = WatchService(self, 10_000)

    def put(self, *keys, value=b"v"):
        return self.store.txn(Txn([], [Put(key, value) for key in keys])).revision

    async def current_revision(self, call):
        self.counts["revisions"] += 1
        await asyncio.sleep(0)
        self.revision = self.store.kv.revision
        return self.revision

    async def subscribe(self, watch):
        self.counts["subscriptions"] += 1
        while True:
            await asyncio.sleep(0)
            if self.failures:
                raise self.failures.pop()
            if (answer := self._checked(self.store.kv.changes, watch)) is not None:
                watch = kv_watch.following(watch, answer)
                yield decode_changes_result(answer)

    async def read_local(self, call, query, decode):
        self.counts["reads"] += 1
        answer = self._checked(self.store.query, query)
        await asyncio.sleep(0)
        return decode(answer)

    def _checked(self, ask, query):
        try:
            return ask(query)
        except CommandError as error:
            raise CompactedError(oldest_revision(str(error))) from None

    def page_slot(self, call, *, is_local):
        return nullcontext()

    def stamp(self, response, revision):
        response.header.revision = revision
        return response


class Client:
    """A stream, and what it has received."""

    def __init__(self, node):
        self.requests, self.responses, self.is_congested = asyncio.Queue(), [], False
        self.receive, self.send = self.requests.get, self.responses.append
        self.task = asyncio.create_task(node.service.watch(Call(node.budget), self))

    async def drain(self):
        while self.is_congested:  # noqa: ASYNC110
            await asyncio.sleep(0)

    async def create(self, *watches):
        """Return the response that creates the last one."""
        count = sum(one.created for one in self.responses) + len(watches)
        for fields in watches:
            self.requests.put_nowait(pb.WatchRequest(create_request=fields))
        await until(lambda: sum(one.created for one in self.responses) == count)
        return next(one for one in reversed(self.responses) if one.created)

    def events(self):
        found = defaultdict(list)
        for response in self.responses:
            for event in response.events:
                found[response.watch_id].append((event.kv.mod_revision, event.kv.key))
        return found


async def until(holds):
    for _ in range(5000):
        if holds():
            return
        await asyncio.sleep(0)
    raise AssertionError("it never came")


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.slow
def test_a_thousand_watches_cost_the_node_no_more_than_a_few():
    async def run():
        node = Node()
        client, keys = Client(node), [b"%d" % number for number in range(1000)]
        await client.create(*({"key": key} for key in keys))
        for start in range(0, 1000, 100):
            node.put(*keys[start : start + 100])
        await until(lambda: len(client.responses) == 2000)
        assert client.events() == {at: [(2 + at // 100, key)] for at, key in enumerate(keys)}
        assert node.counts == {"revisions": MANY_WATCHES, "subscriptions": feed.MAX_FEEDS + 1}
        client.task.cancel()
        await until(lambda: len(asyncio.all_tasks()) == 1)
        assert (node.service.watchers, node.budget.used_bytes) == (set(), 0)

    asyncio.run(run())


def test_many_busy_ranges_end_up_in_one_subscription():
    async def run():
        node = Node()
        client, keys, revisions = Client(node), [b"%d" % number for number in range(50)], []
        await client.create(*({"key": key} for key in keys))
        for _ in range(3):
            revisions.append(node.put(*keys))
            await until(lambda: len(client.responses) == 50 * (1 + len(revisions)))
        assert client.events() == {at: [(r, key) for r in revisions] for at, key in enumerate(keys)}
        assert [one.users for one in node.service.feeds._feeds.values()] == [50]

    asyncio.run(run())


@pytest.mark.parametrize(("count", "value_bytes"), [(40, 200_000), (400, 1)])
def test_a_burst_sends_no_watch_back_to_the_history(count, value_bytes):
    async def run():
        node = Node()
        client, expected = Client(node), []
        await client.create({"key": b"k"})
        client.is_congested = True
        for _ in range(count):
            expected.append((node.put(b"k", value=bytes(value_bytes)), b"k"))
            await turns(3)
        client.is_congested = False
        await until(client.events)
        assert len(client.events()[0]) < count / 2, "a stream takes a burst in parts"
        expected.append((node.put(b"k"), b"k"))
        await until(lambda: client.events()[0] == expected)
        assert node.counts["reads"] == 0
        node.put(b"k")
        (shared,) = node.service.feeds._feeds.values()
        await until(lambda: not shared.burst_bytes and len(shared._recent) <= feed.RECENT_ANSWERS)

    asyncio.run(run())


def test_all_feeds_share_one_limit_for_bursts():
    async def run():
        node, keys, peak_bytes = Node(), [b"a", b"b", b"c"], 0
        node.budget.limit_bytes = feed.BURST_SHARE << 20
        client = Client(node)
        await client.create(*({"key": key} for key in keys))
        client.is_congested = True
        for key in keys * 30:
            node.put(key, value=bytes(100_000))
            await turns(3)
            kept = [one for shared in node.service.feeds._feeds.values() for one in shared._recent]
            peak_bytes = max(peak_bytes, sum(one.size_bytes for one in kept))
        assert 0 < peak_bytes - 3 * feed.RECENT_BYTES <= 1 << 20
        client.is_congested = False
        await until(lambda: [*map(len, client.events().values())] == [30] * 3)

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("prev_kv", [False, True])
@pytest.mark.parametrize(("answers", "events"), [(500, 1), (10, 100)])
def test_a_feed_counts_the_memory_that_small_events_take(answers, events, prev_kv):
    async def run():
        node, keys = Node(), [b"k%d" % number for number in range(events)]
        for _ in range(300):  # Python shares smaller numbers
            node.put(b"other")
        client = Client(node)
        await client.create({"key": b"k", "range_end": b"l", "prev_kv": prev_kv})
        client.is_congested = True
        (shared,) = node.service.feeds._feeds.values()
        with traced_memory() as traced_bytes:
            for _ in range(answers):
                node.put(*keys, value=b"value")
                await turns(3)
            counted_bytes, before_bytes = shared._recent_bytes, traced_bytes()
            while shared._recent:
                shared.drop_oldest()
            assert counted_bytes / 2 < before_bytes - traced_bytes() <= counted_bytes

    asyncio.run(run())


def test_a_client_that_does_not_read_holds_no_events_and_loses_none():
    async def run():
        node = Node()
        node.budget.limit_bytes = feed.BURST_SHARE << 20
        slow, fast = Client(node), Client(node)
        for client in (slow, fast):
            await client.create({"key": b"k"})
        slow.is_congested, expected = True, []
        await turns(5)
        for _ in range(20):
            expected.append((node.put(b"k", value=bytes(200_000)), b"k"))
            await until(lambda: fast.events()[0] == expected)
        (shared,) = node.service.feeds._feeds.values()
        assert sum(len(one.changes.events) for one in shared._recent) == 5
        assert (len(slow.responses), node.counts["reads"]) == (1, 0)
        slow.is_congested = False
        await until(lambda: slow.events()[0] == expected)

    asyncio.run(run())


def test_a_compacted_feed_cancels_the_watches_that_lack_events_and_serves_the_others(monkeypatch):
    async def run():
        node = Node()
        client = Client(node)
        await client.create({"key": b"k"}, {"key": b"k", "start_revision": 5})
        node.put(b"k"), node.put(b"k")
        node.store.apply(encode_compact(node.put(b"k")))
        await until(lambda: client.responses[-1].canceled)
        assert (client.responses[-1].watch_id, client.responses[-1].compact_revision) == (0, 4)
        node.put(b"k")
        await until(lambda: client.events() == {1: [(5, b"k")]})

    monkeypatch.setattr(feed, "RETRY_S", 0)
    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_each_watch_gets_its_revisions_whole_once_and_before_their_progress(monkeypatch, seed):
    rng, keys, changes = random.Random(seed), b"ax ay bx by cx".split(), []

    def lacking(watch, through):
        return [
            c for c in changes if watch.after < c[0] <= through and in_range(c[1], *watch.range)
        ]

    async def add_watch(node, client, watches):
        key, revision = rng.choice([b"a", b"b", *keys]), node.store.kv.revision
        end, start = rng.choice([None, b"", b"d", key + b"z"]), rng.choice([0, 0, 2, revision + 2])
        fields = {"key": key, "range_end": b"\0" if end == b"" else end, "start_revision": start}
        client.is_congested = False
        created = await client.create(fields | {"prev_kv": rng.random() < 0.3})
        after = start - 1 if start else created.header.revision
        watches[created.watch_id] = SimpleNamespace(range=(key, end), after=after)

    async def run():
        node = Node()
        clients = {Client(node): {} for _ in range(2)}
        for _ in range(80):
            client, chance = rng.choice([*clients]), rng.random()
            if chance < 0.15:
                await add_watch(node, client, clients[client])
            elif chance < 0.25:
                client.is_congested = not client.is_congested
            elif chance < 0.35:
                client.requests.put_nowait(pb.WatchRequest(progress_request={}))
            elif chance < 0.4:
                node.failures.append(RpcError(*NO_LEADER))
            else:
                written = rng.sample(keys, rng.randint(1, 5))
                revision = node.put(*written)
                changes.extend((revision, key) for key in written)
            await turns(rng.randrange(6))
        for client, watches in clients.items():
            client.is_congested = False
            wanted = {at: found for at, one in watches.items() if (found := lacking(one, 999))}
            await until(lambda: client.events() == wanted)  # noqa: B023
            check_order(client.responses, watches)

    def check_order(responses, watches):
        counts = {}
        for response in responses:
            revision = response.header.revision
            if response.created:
                counts[response.watch_id] = 0
                continue
            if response.events:
                counts[response.watch_id] += len(response.events)
            for at in counts if response.watch_id == NO_WATCH else [response.watch_id]:
                assert counts[at] == len(lacking(watches[at], revision))

    for name, value in (("MAX_FEEDS", 2), ("RECENT_ANSWERS", 3), ("RETRY_S", 0)):
        monkeypatch.setattr(feed, name, value)
    monkeypatch.setattr(feed, "BURST_ANSWERS", rng.choice([3, 6, 100]))
    monkeypatch.setattr("zraft.etcd.services.watch.MANY_WATCHES", 4)
    monkeypatch.setattr(kv_watch, "MAX_PAGE_ITEMS", 3)  # so that revisions span answers
    asyncio.run(run())


def test_a_bug_in_a_feed_ends_its_streams_and_a_new_watch_resumes(capsys):
    async def run():
        node = Node()
        fast, slow, other = Client(node), Client(node), Client(node)
        for client in (fast, slow):
            await client.create({"key": b"k"})
        slow.is_congested = True  # so the broken feed keeps a user
        node.service.feeds._feeds[b"k", None, False]._take = None
        revision = node.put(b"k")
        await until(fast.task.done)
        await other.create({"key": b"k", "start_revision": revision})
        slow.is_congested = False
        await until(slow.task.done)
        for client in (fast, slow):
            assert client.task.exception().exceptions[0].status == FEED_FAILED
        node.put(b"k")
        await until(lambda: other.events() == {0: [(revision, b"k"), (revision + 1, b"k")]})
        other.task.cancel()
        await until(lambda: len(asyncio.all_tasks()) == 1)
        assert not node.service.feeds._feeds

    asyncio.run(run())
    assert capsys.readouterr().err.count("TypeError") == 1
