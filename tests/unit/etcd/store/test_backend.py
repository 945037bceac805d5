"""What the gateway asks of its node, and how long it waits."""

import asyncio
from math import inf
from types import SimpleNamespace

import pytest

from tests.etcd.node_bench import idle_monitor
from tests.etcd.port_bench import Peer, open_port, until
from zraft import clock
from zraft.client.values.results import CallResult
from zraft.errors import Unavailable
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import FUTURE_REVISION, NO_LEADER, NOT_CAPABLE, RpcError
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services.kv import KvService
from zraft.etcd.services.leases import LeaseService
from zraft.etcd.store.backend import _CURRENT_REVISION, MAX_PAGES, Backend
from zraft.etcd.store.monitor import LEADERLESS_MS
from zraft.machine.kv.commands import Range, Watch, encode_get, encode_range
from zraft.machine.kv.results import decode_get_result, encode_result
from zraft.protocol.client import Consistency


class RestartedNode:
    """At revision 1, until a linearizable read waits for it to reach 9."""

    def __init__(self):
        self.asked = []

    async def call(self, query, consistency, **_):
        self.asked.append(consistency)
        revision = 9 if Consistency.LINEARIZABLE in self.asked else 1
        fields = ([], revision, 0) if query == _CURRENT_REVISION else (None,)
        return CallResult(encode_result((revision, *fields)))


def test_a_new_gateway_reads_nothing_older_than_its_predecessor_may_have_reported():
    node, monitor = RestartedNode(), idle_monitor()
    backend, call = Backend(node, monitor, cluster_id=1, member_id=1), Call(MemoryBudget(1))

    def read():
        return asyncio.run(backend.read(call, b"", decode_get_result, serializable=True)).revision

    monitor.leader_lost.set()
    assert read() == 1, "without a leader, nothing newer can be had"
    monitor.leader_lost.clear()
    assert [read(), read()] == [9, 9]
    assert node.asked.count(Consistency.LINEARIZABLE) == 1


def test_neither_a_watch_nor_a_write_shows_that_the_node_has_caught_up():
    async def subscribe(*_, **__):
        yield CallResult(encode_result((1, [], 1, 0)))

    async def run():
        node = SimpleNamespace(subscribe=subscribe, once=RestartedNode)
        backend = Backend(node, idle_monitor(), cluster_id=1, member_id=1)
        backend.monitor.leader_lost.set()
        backend.monitor._leaderless_since_ms = 0
        assert [one.revision async for one in backend.subscribe(Watch(b"k", None, 0))] == [1]
        assert backend.monitor.leader_lost.is_set()
        await backend.write(Call(MemoryBudget(1)), b"", decode_get_result)
        return backend.least_revision

    assert asyncio.run(run()) == inf


class LaggingNode:
    """It has applied revision 1, its port has reported 5, and its linearizable reads time out."""

    def __init__(self):
        self.revision, self.polls = 1, 0
        self.monitor = idle_monitor()
        self.catching_up, self.times_out = 0, asyncio.Event()
        self.times_out.set()
        self.backend = Backend(self, self.monitor, cluster_id=1, member_id=1)
        self.backend.revision = 5
        self.service = KvService(self.backend)

    async def call(self, query, consistency, **_):
        if consistency is Consistency.LINEARIZABLE:
            self.catching_up += 1
            await self.times_out.wait()
            raise Unavailable("not in time")
        if query == encode_range(Range(b"k", b"l"), 5):
            raise RpcError(*FUTURE_REVISION)
        self.polls += query == _CURRENT_REVISION
        fields = (None,) if query == encode_get(b"k") else ([], 0, False)
        if query == _CURRENT_REVISION:
            fields = [], self.revision, 0
        return CallResult(encode_result((self.revision, *fields)))

    async def read(self, timeout_ms=None, **fields):
        request = pb.RangeRequest(key=b"k", serializable=True, **fields)
        call = Call(MemoryBudget(1 << 20), timeout_ms=timeout_ms)
        return (await self.service.range(call, request)).header.revision


@pytest.mark.parametrize("end", [b"", b"l"])
@pytest.mark.parametrize("has_leader", [True, False])
def test_a_read_waits_for_what_the_port_has_reported_until_the_leader_is_lost(end, has_leader):
    """Meanwhile they share their polls, and leave the slots for pages to other reads."""

    async def run():
        node = LaggingNode()
        reads = [asyncio.create_task(node.read(range_end=end)) for _ in range(2 * MAX_PAGES)]
        await until(lambda: node.polls >= 2)
        assert node.polls < MAX_PAGES
        assert await node.read(range_end=b"l", revision=1) == 1
        assert not any(read.done() for read in reads)
        if has_leader:
            node.revision = 5
        else:
            node.monitor.leader_lost.set()
        return {*await asyncio.gather(*reads)}

    assert asyncio.run(run()) == {5 if has_leader else 1}


@pytest.mark.parametrize("revision", [0, 5])
def test_lists_hold_no_slot_while_their_node_catches_up(revision):
    async def run():
        node = LaggingNode()
        node.times_out.clear()
        lists = [node.read(range_end=b"l", revision=revision) for _ in range(2 * MAX_PAGES)]
        waiting = asyncio.gather(*lists, return_exceptions=True)
        await until(lambda: node.catching_up >= MAX_PAGES)
        assert not any(slots.locked() for slots in node.backend._pages.values())
        assert node.catching_up == len(lists)
        waiting.cancel()

    asyncio.run(run())


@pytest.mark.parametrize("timeout_ms", [30, 120, 250])
def test_a_read_fails_rather_than_go_back_if_its_node_lags_until_the_deadline(
    monkeypatch, timeout_ms
):
    slept_ms = []

    async def sleep(seconds):
        slept_ms.append(round(1000 * seconds))

    monkeypatch.setattr(asyncio, "sleep", sleep)
    monkeypatch.setattr(clock, "now_ms", lambda: sum(slept_ms))
    with pytest.raises(RpcError) as refused:
        asyncio.run(LaggingNode().read(timeout_ms=timeout_ms))
    assert refused.value.status == NO_LEADER
    assert sum(slept_ms) == timeout_ms * 9 // 10, "the error must come before the client's own"


class SlowNode(LaggingNode):
    """Its local reads take 400 ms of its own clock, and it catches up during the first."""

    def __init__(self, refuses_at_once):
        super().__init__()
        self.now_ms, self.refuses_at_once = 0, refuses_at_once

    async def call(self, query, consistency, *, timeout, **_):  # noqa: ASYNC109
        timeout_ms = round(1000 * timeout)
        if consistency is Consistency.LINEARIZABLE:
            self.now_ms += 0 if self.refuses_at_once else timeout_ms
            raise Unavailable("not in time")
        self.now_ms += min(400, timeout_ms)
        if timeout_ms < 400:
            raise Unavailable("not in time")
        answer = await super().call(query, consistency)
        self.revision = 5
        return answer


@pytest.mark.parametrize("end", [b"", b"l"])
@pytest.mark.parametrize("refuses_at_once", [True, False])
def test_a_read_whose_node_has_caught_up_needs_time_for_only_two_queries(
    monkeypatch, end, refuses_at_once
):
    node = SlowNode(refuses_at_once)
    monkeypatch.setattr(clock, "now_ms", lambda: node.now_ms)
    assert asyncio.run(node.read(timeout_ms=1_000, range_end=end)) == 5


@pytest.mark.parametrize("has_shortcut", [True, False])
@pytest.mark.parametrize(
    ("message", "shows_leader"),
    [
        (pb.PutRequest(key=b"k"), True),
        (pb.RangeRequest(key=b"k"), True),
        (pb.RangeRequest(key=b"k", serializable=True), False),
    ],
)
def test_an_answer_that_needed_a_leader_counts_before_the_next_poll(
    tmp_path, has_shortcut, message, shows_leader
):
    """Or the next serializable read could miss the write that the port has just acknowledged."""

    async def run():
        async with open_port(tmp_path, has_shortcut=has_shortcut) as port:
            peer, monitor = Peer(port), port.backend.monitor
            stream_id = peer.begin(message)
            monitor._leaderless_since_ms = clock.now_ms() - LEADERLESS_MS
            monitor._note_no_leader()
            assert monitor.leader_lost.is_set()
            assert (await peer.result(stream_id)).header.revision
            monitor._note_no_leader()  # a status from before the answer
            return not monitor.leader_lost.is_set()

    assert asyncio.run(run()) == shows_leader


def test_a_new_gateway_answers_from_a_lagging_node_if_it_has_reported_nothing_newer():
    node = LaggingNode()
    node.backend.revision = 0
    assert (asyncio.run(node.read()), node.polls) == (1, 0)


@pytest.mark.parametrize(
    ("leader", "applied", "told", "error"),
    [
        ("n1", 9, 9, NOT_CAPABLE),
        ("n1", 1, 9, NO_LEADER),
        ("n1", 0, 0, NO_LEADER),
        (None, 9, 9, NO_LEADER),
    ],
)
def test_only_a_node_that_has_caught_up_blames_an_old_version(leader, applied, told, error):
    async def status():
        return SimpleNamespace(level=1, leader=leader, applied=applied, told_commit=told)

    backend = Backend(None, SimpleNamespace(level=1, status=status), cluster_id=1, member_id=1)
    with pytest.raises(RpcError) as refused:
        asyncio.run(backend.require_level(Call(MemoryBudget(1), timeout_ms=1)))
    assert refused.value.status == error


ONE_KEY = pb.DeleteRangeRequest(key=b"a")
A_RANGE = pb.DeleteRangeRequest(key=b"a", range_end=b"b")
NESTED = pb.TxnRequest(failure=[{"request_txn": {"success": [{"request_delete_range": A_RANGE}]}}])


def timeout_of(service, method, request, *, store_mb=100, has_leader=True, deadline_ms=None):
    """Return the seconds for which the gateway would wait for a write."""
    asked = []

    async def refuse(_command, _consistency, **options):
        asked.append(options["timeout"])
        raise Unavailable("not now")

    node = SimpleNamespace(once=lambda: SimpleNamespace(call=refuse))
    monitor = SimpleNamespace(
        leader_lost=asyncio.Event(), store_bytes=store_mb * 10**6, grown_timeout_ms=0
    )
    if not has_leader:
        monitor.leader_lost.set()
    backend = Backend(node, monitor, cluster_id=1, member_id=1)
    call = Call(MemoryBudget(1 << 20), timeout_ms=deadline_ms)
    with pytest.raises(RpcError):
        asyncio.run(getattr(service(backend), method)(call, request))
    return asked[0]


@pytest.mark.parametrize(
    "write",
    [
        (KvService, "delete_range", A_RANGE),
        (KvService, "txn", NESTED),
        (LeaseService, "revoke", pb.LeaseRevokeRequest(ID=1)),
    ],
    ids=lambda write: write[1],
)
def test_a_write_that_may_delete_the_whole_store_gets_time_for_that(write):
    assert [timeout_of(*write, store_mb=mb) for mb in (0, 20, 2_000)] == [7, 17, 60]
    assert timeout_of(*write, has_leader=False) == 7
    assert timeout_of(*write, deadline_ms=20_000) < 20


def test_a_large_write_gets_time_to_cross_slow_links():
    put = KvService, "put", pb.PutRequest(key=b"a", value=bytes(160_000))
    assert round(timeout_of(*put)) == 17
    assert timeout_of(*put, has_leader=False) == 7


def test_other_writes_get_etcds_seven_seconds():
    assert timeout_of(KvService, "delete_range", ONE_KEY) == 7
    assert timeout_of(KvService, "put", pb.PutRequest(key=b"a")) == 7


def test_a_write_gets_more_time_while_the_election_timeouts_have_grown():
    monitor = SimpleNamespace(leader_lost=asyncio.Event(), store_bytes=0, grown_timeout_ms=19_200)
    assert Backend.write_ms(SimpleNamespace(monitor=monitor), b"put") == 26_200
