"""What the gateway asks of its node, and how long it waits."""

from __future__ import annotations

import asyncio
from itertools import count
from math import inf
from types import SimpleNamespace

import pytest

from zraft.client.results import CallResult
from zraft.errors import Unavailable
from zraft.etcd.backend import Backend
from zraft.etcd.call import Call
from zraft.etcd.errors import NO_LEADER, RpcError
from zraft.etcd.limits import MemoryBudget
from zraft.etcd.messages import pb
from zraft.etcd.monitor import Health
from zraft.etcd.services.kv import KvService
from zraft.etcd.services.leases import LeaseService
from zraft.machine.kv.results import decode_changes_result, decode_get_result, encode_result
from zraft.protocol.client import Consistency


class RestartedNode:
    """At revision 1, until a linearizable read waits for it to reach 9."""

    def __init__(self):
        self.asked = []

    async def call(self, _query, consistency, **_):
        self.asked.append(consistency)
        revision = 9 if Consistency.LINEARIZABLE in self.asked else 1
        return CallResult(encode_result((revision, None)))


def test_a_new_gateway_reads_nothing_older_than_its_predecessor_may_have_reported():
    node, monitor = RestartedNode(), SimpleNamespace(leader_lost=asyncio.Event(), term=1)
    backend, call = Backend(node, monitor, cluster_id=1, member_id=1), Call(MemoryBudget(1))

    def read():
        return asyncio.run(backend.read(call, b"", decode_get_result, serializable=True)).revision

    monitor.leader_lost.set()
    assert read() == 1, "without a leader, nothing newer can be had"
    monitor.leader_lost.clear()
    assert [read(), read()] == [9, 9]
    assert node.asked.count(Consistency.LINEARIZABLE) == 1


def read_at_lagging_node(revisions, *, leader_reads=inf, reported=5, deadline_ms=None, **options):
    """Return the revision of a serializable read at a node whose linearizable reads time out.

    Its local reads find these revisions, the last for ever. After so many, it loses its leader.
    """
    monitor, reads = SimpleNamespace(leader_lost=asyncio.Event(), term=1), count(1)

    async def answer(_query, consistency, **_):
        if consistency is Consistency.LINEARIZABLE:
            raise Unavailable("not in time")
        number = next(reads)
        monitor.health = Health(answers=True, knows_leader=number < leader_reads)
        revision = revisions[:number][-1]
        return CallResult(encode_result((revision, [], revision, 0)))

    backend = Backend(SimpleNamespace(call=answer), monitor, cluster_id=1, member_id=1)
    backend.revision, call = reported, Call(MemoryBudget(1), timeout_ms=deadline_ms)
    reading = backend.read(call, b"", decode_changes_result, serializable=True, **options)
    return asyncio.run(reading).revision


def test_a_node_with_a_leader_answers_nothing_older_than_its_port_has_reported():
    assert read_at_lagging_node([1, 1, 4, 5, 6]) == 6
    with pytest.raises(RpcError) as refused:
        read_at_lagging_node([4], deadline_ms=100)
    assert refused.value.status == NO_LEADER


@pytest.mark.parametrize(
    "case", [{"leader_reads": 1}, {"leader_reads": 3}, {"reported": 1}, {"may_lag": True}], ids=str
)
def test_a_lagging_node_answers_without_a_leader_or_if_its_answer_is_not_known_to_be_old(case):
    assert read_at_lagging_node([1], **case) == 1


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
    monitor = SimpleNamespace(leader_lost=asyncio.Event(), store_bytes=store_mb * 10**6)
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
