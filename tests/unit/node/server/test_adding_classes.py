"""A class beside the store, or its next version, enters the log once every member has loaded it."""

import pytest

import zraft
from tests.support import shop
from tests.support.server_bench import ServerBench
from tests.support.shop import Jobs
from zraft.core.model import Settings
from zraft.machine.kv.commands import encode_put
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.initial import MAX_LOGGED_BYTES
from zraft.protocol.client import Code, Consistency, Flag
from zraft.protocol.entries import pack
from zraft.protocol.watched_queries import WatchedQuery

ADD = encode_addressed("Shop", encode_call(shop.Shop, shop.Shop.add, "apple"))
COUNT = encode_addressed("Shop", encode_call(shop.Shop, shop.Shop.count, "apple"))
QUERIES = [
    (COUNT, Consistency.LINEARIZABLE, Flag.NONE),
    (COUNT, Consistency.STALE, Flag.NONE),
    (pack(WatchedQuery(COUNT)), Consistency.LINEARIZABLE, Flag.WAIT | Flag.QUERY),
]
LEVEL_6 = Settings(level=6)


class Shop(shop.Shop):
    @zraft.command(version=2)
    def clear(self) -> None:
        self.stock.clear()


NAMESAKE = type("Shop", (Jobs,), {})


def restart(bench, nodes, *objects):
    bench.objects = objects
    for node in nodes:
        bench.restart(node)
    bench.run_for(1_500)


def in_force(bench):
    return [bench.servers[node].replica.objects.versions for node in bench.ids]


def answer(bench, node, body):
    request = bench.request(node, body)
    bench.run_for(100)
    return bench.only_answer(request)


def ask(bench, nodes):
    """Send each kind of query to each node, and return the ids."""
    return [
        bench.request(node, body, consistency=consistency, flags=flags)
        for node in nodes
        for body, consistency, flags in QUERIES
    ]


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["lacks it", "is down", "has a namesake", "runs level 5"])
def test_a_class_waits_for_the_last_member_while_the_store_serves(obstacle):
    bench = ServerBench(3, settings=Settings(level=5 if obstacle == "runs level 5" else 6))
    restart(bench, [3], *{"is down": [shop.Shop], "has a namesake": [NAMESAKE]}.get(obstacle, []))
    bench._settings = LEVEL_6
    if obstacle == "is down":
        bench.down.add(3)
    restart(bench, [1, 2], shop.Shop)
    if bench.leader() == 3:
        bench.servers[3].transfer(1, now_ms=bench.now_ms)
        bench.run_for(500)
    assert in_force(bench) == [{}] * 3
    assert answer(bench, 1, encode_put(b"key", b"")).code == Code.OK
    refused = answer(bench, 1, ADD)
    why = b"needs level 6" if obstacle == "runs level 5" else b"not every member has loaded Shop"
    assert (refused.code, why in refused.body) == (Code.UNSUPPORTED, True)
    queries = ask(bench, [1, 2])
    bench.run_for(100)
    assert all(b"holds no class Shop" in bench.only_answer(one).body for one in queries)

    bench.down.clear()
    restart(bench, [3], shop.Shop)
    assert in_force(bench) == [{"Shop": 1}] * 3
    assert answer(bench, 3, ADD).code == Code.OK
    assert all(server.levels.is_up_to_date for server in bench.servers.values())
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1


def test_the_first_command_of_a_new_cluster_waits_for_its_class():
    bench = ServerBench(3, settings=LEVEL_6, objects=[shop.Shop, Jobs])
    request = bench.request(1, ADD)
    bench.run_for(1_500)
    assert bench.only_answer(request).code == Code.OK
    assert bench.servers[1].applied_index == 5  # the leader's own, the level, two classes, the call


@pytest.mark.parametrize("nodes", [1, 3])
def test_queries_wait_for_a_class_that_is_about_to_enter_or_to_be_replayed(nodes):
    bench = ServerBench(nodes, settings=LEVEL_6, objects=[shop.Shop])
    for _ in ("a new cluster", "after a restart"):
        queries = ask(bench, bench.ids)
        for server in bench.servers.values():
            server.flush(now_ms=bench.now_ms)
        queries += ask(bench, bench.ids)
        bench.run_for(1_500)
        assert [bench.only_answer(one).code for one in queries] == [Code.OK] * len(queries)
        for node in bench.ids:
            bench.restart(node)


def test_a_class_waits_while_members_differ_in_an_initial_value_that_the_log_cannot_hold():
    """Its entry would stop every member but the leader, and the store with them."""

    def with_table(byte):
        members = {"__annotations__": {"table": bytes}, "table": byte * (MAX_LOGGED_BYTES + 1)}
        return type("Shop", (shop.Shop,), members)

    bench = ServerBench(3, settings=LEVEL_6)
    restart(bench, [3], with_table(b"b"))
    restart(bench, [1, 2], with_table(b"a"))
    assert in_force(bench) == [{}] * 3
    restart(bench, [3], with_table(b"a"))
    assert in_force(bench) == [{"Shop": 1}] * 3


def test_a_version_rises_for_its_own_class_after_a_rolling_restart():
    bench = ServerBench(3, settings=LEVEL_6, objects=[shop.Shop, Jobs])
    bench.run_for(1_500)
    for node in (1, 2):
        restart(bench, [node], Shop, Jobs)
        assert in_force(bench) == [{"Shop": 1, "Jobs": 1}] * 3
        assert answer(bench, node, ADD).code == Code.OK
    restart(bench, [3], Jobs, Shop)
    assert in_force(bench) == [{"Shop": 2, "Jobs": 1}] * 3
    with pytest.raises(zraft.errors.LevelError, match="the log needs version 2 of Shop"):
        restart(bench, [3], shop.Shop, Jobs)
