"""`zraft.django.Cache` on a real node. `scripts/long frameworks` runs Django's own tests of it."""

import asyncio
import itertools
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import zraft
from zraft import clock
from zraft.django import Cache, backend, entries
from zraft.django.space import Space
from zraft.machine.kv.keyspace import KEY_BYTES

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MIB = 1 << 20
LOADED = []
GREENLETS = """
from gevent import monkey; monkey.patch_all()
import sys, gevent
from django.conf import settings
from zraft.django import Cache

settings.configure(SECRET_KEY="one")
cache = Cache("", {"OPTIONS": {"CLUSTER": sys.argv[1]}})
cache.set_many({number: number for number in range(5)})
readers = [gevent.spawn(cache.get_many, [number, "none"]) for number in range(5)]
print([reader.get() for reader in readers])
"""


class Noticed:
    """Records that it was unpickled."""

    def __reduce__(self):
        return notice, ()


def notice():
    LOADED.append(True)


class Died(BaseException):
    pass


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZRAFT_HOME", str(tmp_path_factory.mktemp("h")))
        with zraft.start(nodes=1) as started:
            yield started


@pytest.fixture
def settings(monkeypatch):
    """A process can set Django up only once, and the cache needs no more than this."""
    made = SimpleNamespace(SECRET_KEY="one", SECRET_KEY_FALLBACKS=[])
    monkeypatch.setattr(entries, "settings", made)
    return made


@pytest.fixture
def client(cluster):
    with cluster.client(timeout=60) as made:
        yield made
        with made.kv.txn() as t:
            t.then.delete_prefix("django-cache/")


@pytest.fixture
def process(client, settings):
    """Return a function that makes a backend with credits and a clock of its own."""

    def make(max_bytes=MIB, location="", client=client):
        class InProcess(Cache):
            _space = Space(client, location or "default", max_bytes)

        return InProcess(location, {"OPTIONS": {"MAX_BYTES": max_bytes}})

    return make


def stored_bytes(client):
    items = client.kv.scan("django-cache/default/entries/")
    return sum(len(item.key) + len(item.value) + KEY_BYTES for item in items)


def record_requests(client, monkeypatch):
    """Return a list that gets an item for each request that the client waits for on its own."""
    requests, call = [], client.call
    monkeypatch.setattr(client, "call", lambda *a, **k: requests.append(a) or call(*a, **k))
    return requests


def test_settings_select_the_cluster_and_each_location_is_a_cache(cluster, client, settings):
    options = {"OPTIONS": {"CLUSTER": cluster.name}}
    first, second = Cache("", options), Cache("other", options)
    try:
        first.set("key", 1)
        second.set("key", 2)
        first.clear()
        assert (first.get("key"), second.get("key")) == (None, 2)
        assert client.kv.count("django-cache/other/entries/") == 1
    finally:
        for cache in first, second:
            cache._space._client.close()
        backend._space_of.cache_clear()


@pytest.mark.parametrize("delta", [1, 3, -1])
def test_rivals_add_once_and_lose_no_count(process, delta):
    def visit(cache):
        return [0 if cache.add("n", 0) else cache.incr("n", delta) for _ in range(15)]

    with ThreadPoolExecutor(4) as pool:
        numbers = itertools.chain(*pool.map(visit, [process() for _ in range(4)]))
    assert sorted(number / delta for number in numbers) == [*range(60)]


def test_the_async_forms_lose_no_count(process):
    cache = process()

    async def visit():
        added = await asyncio.gather(*(cache.aadd("n", 0) for _ in range(5)))
        await asyncio.gather(*(cache.aincr("n", 2) for _ in range(10)), cache.adecr("n"))
        assert await cache.aset_many({"a": 1, "b": 2}) == []
        await cache.adelete_many(["a"])
        return sum(added), await cache.aget_many(["n", "a", "b"])

    assert asyncio.run(visit()) == (1, {"n": 19, "b": 2})


def test_a_counter_keeps_its_count_and_its_deadline(process, monkeypatch):
    cache = process()
    now_ms = cache._space.now_ms()
    monkeypatch.setattr(cache._space, "now_ms", lambda: now_ms)
    cache.set("n", 0, 10)
    assert (cache.incr("n"), cache.touch("n", 100)) == (1, True)
    now_ms += 99_999
    assert (cache.incr("n"), cache.incr("n", 5), cache.incr("n")) == (2, 7, 8)
    now_ms += 1
    with pytest.raises(ValueError, match="not found"):
        cache.incr("n")
    assert not cache.delete("n")


def test_the_time_of_day_of_a_host_plays_no_part(process):
    process().set("key", "value", 600)
    clock.replace(loop_ns=None, wall_ns=lambda: clock.host_wall_time_ns() + 3600 * 10**9)
    try:
        assert process().get("key") == "value"
    finally:
        clock.replace(loop_ns=None, wall_ns=None)


def test_only_what_the_project_has_signed_for_that_key_is_unpickled(process, client, settings):
    cache = process()
    LOADED.clear()
    cache.set("a", Noticed())
    [signed] = client.kv.scan(cache._slot("a", None))
    cache.set("b", "text")
    [other] = client.kv.scan(cache._slot("b", None))
    client.kv.put(other.key, signed.value)
    assert cache.get("b", "miss") == "miss"
    settings.SECRET_KEY = "two"
    assert (cache.get("a", "miss"), LOADED) == ("miss", [])
    settings.SECRET_KEY_FALLBACKS = ["one"]
    assert (cache.get("a", "miss"), LOADED) == (None, [True])


def test_only_a_read_of_a_value_needs_its_class(process, settings, monkeypatch):
    cache = process()
    cache.set("report", Noticed(), 100)
    with monkeypatch.context() as deploy:
        deploy.delitem(globals(), "notice")
        assert not cache.add("report", 1)
        assert cache.has_key("report")
        assert asyncio.run(cache.ahas_key("report"))
        assert cache.touch("report", None)
    monkeypatch.setitem(globals(), "notice", lambda: "loaded")
    assert cache.get("report") == "loaded"
    settings.SECRET_KEY = "another"  # a touch must not sign what a stranger has written
    assert (cache.has_key("report"), cache.touch("report")) == (False, False)


def test_a_key_need_not_be_hashable(process):
    cache = process()
    cache.set([358], "result")
    assert cache.get([358]) == "result"


def test_a_host_with_a_new_secret_key_invalidates_for_one_with_the_old(process, settings):
    process().set("session", "ada")
    settings.SECRET_KEY = "two"
    process().delete("session")
    settings.SECRET_KEY = "one"
    assert process().get("session") is None


@pytest.mark.thorough
def test_small_values_take_one_request_and_get_many_waits_for_none_singly(
    process, client, monkeypatch
):
    cache = process(32 * MIB)
    values = {f"key{number}": number for number in range(1500)}
    assert cache.set_many(values, None) == []
    cache.set("first", "takes a credit", None)
    requests = record_requests(client, monkeypatch)
    cache.set("key", "value", None)
    monkeypatch.setattr(cache._space, "now_ms", lambda: 0)  # it is read every ten seconds
    assert (cache.get("key"), len(requests)) == ("value", 2)
    assert (cache.get_many([*values, "none"]), len(requests)) == (values, 2)
    assert cache.get_many([]) == {}


def test_each_greenlet_gets_the_answers_to_its_own_get_many(cluster, client):
    command = [sys.executable, "-c", GREENLETS, cluster.name]
    printed = subprocess.check_output(command, text=True, timeout=60)
    assert printed == f"{[{number: number} for number in range(5)]}\n"


def test_a_value_that_is_too_large_takes_the_old_one_along(process):
    cache = process()
    cache.set("key", "old")
    assert cache.set_many({"key": bytes(MIB // 16), "other": 1}) == ["key"]
    assert not cache.add("key", bytes(MIB // 16))
    assert cache.get_many(["key", "other"]) == {"other": 1}


@pytest.mark.thorough
def test_in_a_full_store_invalidation_pages_and_counters_go_on(process):
    small = zraft.start(nodes=1, settings={"store": {"max_bytes": MIB}})
    with small, small.client(timeout=60) as client:
        cache = process(client=client)
        cache.set_many({"key": "old", "ending": "old", "n": 0})
        for number in range(2):
            client.kv.put(f"filler/{number}", bytes(600_000))
        cache.set("key", "new")
        assert (cache.get("key"), cache.incr("n")) == (None, 1)
        with pytest.raises(zraft.Full):
            cache.add("key", "new")
        assert [cache.touch("ending", 0) for _ in range(2)] == [True, False]
        assert cache.get_or_set("page", lambda: "made") == "made"
        assert asyncio.run(cache.aget_or_set("page", "again")) == "again"
        assert cache.get_or_set("n", 0) == 1


@pytest.mark.thorough
def test_pages_push_out_neither_a_counter_nor_a_session(process, client):
    cache = process()
    cache.set_many({"n": 1, "session": {"user": 7}})
    client.kv.put("django-cache/default/entries/foreign", "x")
    for page in range(60):
        cache.set(f"page{page}", bytes(50_000))
        assert stored_bytes(client) <= MIB
    kept = cache.get_many(["n", "session", "page0", "page59"])
    assert kept.keys() == {"n", "session", "page59"}
    assert client.kv.get("django-cache/default/entries/foreign") is None


@pytest.mark.thorough
def test_the_budget_holds_at_whichever_request_a_writer_dies(process, client, monkeypatch):
    chance, call, left = random.Random(1), client.call, None

    def mortal(*arguments, **options):
        nonlocal left
        if left is not None and (left := left - 1) < 0:
            raise Died
        return call(*arguments, **options)

    monkeypatch.setattr(client, "call", mortal)
    caches, written_bytes = [process() for _ in range(4)], 0
    for number in range(250):
        which, size_bytes = chance.randrange(4), chance.choice([100, 9000, 60_000])
        left = chance.randrange(8)
        try:
            caches[which].set(f"key{number}", bytes(size_bytes), None)
            written_bytes += size_bytes
        except Died:
            caches[which] = process()
        left = None
        assert stored_bytes(client) <= MIB
    assert written_bytes > 2 * MIB


@pytest.mark.thorough
def test_rivals_with_the_largest_values_all_get_room(process, client):
    def write(number):
        cache = process()
        for page in range(10):
            assert cache.set_many({f"{number}-{page}": bytes(60_000)}) == []
            assert stored_bytes(client) <= MIB

    with ThreadPoolExecutor(12) as pool:
        list(pool.map(write, range(12)))


def test_a_lower_budget_and_a_deleted_counter_take_effect(process, client):
    process(8 * MIB).set_many({f"page{page}": bytes(50_000) for page in range(40)})
    cache = process()
    for page in range(3):
        cache.set(f"new{page}", bytes(50_000))
    client.kv.delete("django-cache/default/budget/spent")
    cache.set("last", bytes(50_000))
    assert cache.has_key("last")
    assert stored_bytes(client) <= MIB


@pytest.mark.thorough
def test_no_write_sweeps_more_than_one_page_of_many(process, client, monkeypatch):
    cache = process(4 * MIB)
    cache.set("n", 1, None)
    pages, sweep_page = [], cache._space._budget._sweep_page
    monkeypatch.setattr(
        cache._space._budget, "_sweep_page", lambda *a: pages.append(a) or sweep_page(*a)
    )
    for batch in range(250):
        before = len(pages)
        cache.set_many({f"{batch}-{number}": "x" for number in range(40)}, None)
        assert len(pages) - before <= 1
    assert len(pages) >= 10
    assert 2 * MIB < stored_bytes(client) <= 4 * MIB
    assert cache.get_many(["n", "0-0", "249-39"]).keys() == {"n", "249-39"}
