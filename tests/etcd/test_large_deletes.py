"""Deletes of many keys: each watcher gets the whole revision, or is told that it is compacted."""

from contextlib import contextmanager

import pytest
from h2.settings import SettingCodes

from tests.cluster.harness import STEADY
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from tests.support.turn_times import TurnTimes
from zraft.config import MIB
from zraft.etcd.rpc.messages import EventType, pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ALL = {"key": b"k/", "range_end": b"k0"}
BATCH = 125


def key_of(number):
    return b"k/%06d" % number


@contextmanager
def filled(nodes, keys, value, environ=None, **limits):
    """Yield a cluster with so many keys, and a client of a follower if there is one."""
    with etcd_cluster(nodes, settings={**STEADY, "etcd": limits}, environ=environ) as (live, urls):
        name = min({*urls} - {live.leader()}, default="n1")
        with GrpcClient(urls[name]) as client:
            # Or the streams that a test reads last would make it look like a stalled client.
            client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
            calls = []
            for start in range(0, keys, BATCH):
                puts = [pb.PutRequest(key=key_of(start + n), value=value) for n in range(BATCH)]
                operations = [pb.RequestOp(request_put=put) for put in puts]
                calls.append(client.begin(pb.TxnRequest(success=operations)))
                if len(calls) == 3:
                    calls.pop(0).result()
            for call in calls:
                call.result()
            yield live, client


def watch(client, **fields):
    stream = client.watch()
    stream.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(**ALL, **fields)))
    assert stream.receive().created
    return stream


def check_whole(stream, keys, revision, previous=b""):
    """Check that the next response, with its fragments, deletes all these keys."""
    responses = [stream.receive()]
    while responses[-1].fragment:
        responses.append(stream.receive())
    events = [event for response in responses for event in response.events]
    assert [event.kv.key for event in events] == [*map(key_of, keys)]
    told = {(event.type, event.kv.mod_revision, event.prev_kv.value) for event in events}
    assert told == {(EventType.DELETE, revision, previous)}


def check_compacted(stream, revision):
    response = stream.receive()
    assert (response.canceled, response.compact_revision) == (True, revision + 1)
    assert not response.events


@pytest.mark.thorough
def test_watchers_that_fit_into_memory_only_one_by_one_all_get_the_revision():
    keys = 20_000
    with filled(1, keys, b"v", memory_bytes=16 * MIB) as (_, client):
        streams = [watch(client) for _ in range(5)]
        revision = client.call(pb.DeleteRangeRequest(**ALL)).header.revision
        for stream in streams:
            check_whole(stream, range(keys), revision)


@pytest.mark.thorough
def test_a_revision_that_never_fits_into_memory_counts_as_compacted():
    keys = 2_000
    with filled(1, keys, bytes(10_000), memory_bytes=16 * MIB) as (_, client):
        large, small = watch(client, prev_kv=True), watch(client)
        revision = client.call(pb.DeleteRangeRequest(**ALL)).header.revision
        check_compacted(large, revision)
        check_whole(small, range(keys), revision)
        resumed = watch(client, prev_kv=True, start_revision=revision + 1)
        client.call(pb.PutRequest(key=key_of(0)))
        assert len(resumed.receive().events) == 1


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("nodes", "value", "returned"), [(1, b"v", 50_000), (3, bytes(1024), 20_000)], ids=["1B", "1kB"]
)
def test_200_000_keys_go_at_one_revision(nodes, value, returned, tmp_path):
    keys, turns = 200_000, TurnTimes(tmp_path)
    with filled(nodes, keys + returned, value, turns.environ) as (live, client):
        with pytest.raises(StatusError, match="the items to delete and return have more than"):
            client.call(pb.DeleteRangeRequest(**ALL, prev_kv=True))
        some = client.call(pb.DeleteRangeRequest(key=key_of(keys), range_end=b"k0", prev_kv=True))
        expected = [(key_of(keys + number), value) for number in range(returned)]
        assert [(item.key, item.value) for item in some.prev_kvs] == expected

        turns.reset()
        plain, with_previous = watch(client), watch(client, prev_kv=True, fragment=True)
        done = client.call(pb.DeleteRangeRequest(**ALL))
        revision = some.header.revision + 1
        assert (done.deleted, done.header.revision) == (keys, revision)
        check_whole(plain, range(keys), revision)
        if len(value) == 1:
            check_whole(with_previous, range(keys), revision, value)
        else:
            check_compacted(with_previous, revision)
        assert client.call(pb.RangeRequest(**ALL)).count == 0
        assert live.status(live.leader()).term == some.header.raft_term
        if nodes > 1:  # a lone node keeps its term however long it takes
            turns.check()
