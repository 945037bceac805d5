"""Maintenance.Snapshot, and real etcd on the files that it gives."""

import base64
import hashlib
import json
import os
import random
from contextlib import contextmanager

import psutil
import pytest

from tests.cluster.harness import wait_until
from tests.conformance.etcdctl import Etcdctl
from tests.conformance.processes import has_ended
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from tests.etcd.json_client import opened
from tests.support.etcd_server import etcd
from zraft.cluster.checks.gateways import find_gateway, gateway_dir
from zraft.etcd.rpc.messages import pb
from zraft.etcd.services.snapshots import MAX_SNAPSHOTS
from zraft.storage.snapshots.store import WRITING_NAME

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ALL = {"key": b"\0", "range_end": b"\0"}
HOUR_S = 3_600
WAIT_MS = 60_000


@pytest.fixture(scope="module")
def shared():
    with etcd_cluster() as (live, urls):
        live.cluster.close()
        yield live, urls["n1"]


@pytest.fixture
def url(shared):
    yield shared[1]
    shared[0].cluster.close()


@pytest.fixture
def large(client):
    """Hold more than the pipe and the stream's window, so that an unread snapshot stays open."""
    for number in range(3):
        client.call(pb.PutRequest(key=b"large/%d" % number, value=bytes(1_000_000)))


def rest_of(stream, first):
    """Return the file of a call whose first response was read."""
    responses = [first, *iter(stream.receive, None)]
    database = b"".join(response.blob for response in responses[:-1])
    assert responses[-1].blob == hashlib.sha256(database).digest()
    assert first.remaining_bytes == len(database) - len(first.blob)
    assert [response.remaining_bytes for response in responses[-2:]] == [0, 0]
    return database + responses[-1].blob


def saved(client):
    stream = client.begin(pb.SnapshotRequest())
    return rest_of(stream, stream.receive())


@contextmanager
def etcd_on(path):
    with etcd(snapshot=path) as server, GrpcClient(server.url) as client:
        yield client


def contents(client):
    """Return the revision; and all keys, with the time to live and the keys of each lease."""
    found = client.call(pb.RangeRequest(**ALL))
    leases = {}
    for lease in client.call(pb.LeaseLeasesRequest()).leases:
        facts = client.call(pb.LeaseTimeToLiveRequest(ID=lease.ID, keys=True))
        leases[lease.ID] = facts.grantedTTL, sorted(facts.keys)
    return found.header.revision, (list(found.kvs), leases)


def watch_from(client, revision):
    stream = client.watch()
    stream.send(pb.WatchRequest(create_request={**ALL, "start_revision": revision}))
    assert stream.receive().created
    return stream


def gateway_of(live):
    return psutil.Process(find_gateway(live.directory, "n1")[0])


@pytest.mark.needs("etcd", "etcdctl")
def test_etcd_starts_on_the_snapshot_of_an_empty_store(client, tmp_path):
    client.call(pb.DeleteRangeRequest(**ALL))
    revision, held = contents(client)
    (tmp_path / "db").write_bytes(saved(client))
    with etcd_on(tmp_path / "db") as restored:
        assert contents(restored) == (revision, held)


@pytest.mark.thorough
@pytest.mark.needs("etcd", "etcdctl")
def test_etcd_goes_on_with_the_same_keys_and_leases(url, client, tmp_path):
    rng, leases = random.Random(1), [0, 7, 2**63 - 2]
    for number, lease in enumerate([*leases[1:], 8]):
        client.call(pb.LeaseGrantRequest(ID=lease, TTL=HOUR_S + number))
    for _ in range(12):  # the keys of a transaction share their revision
        puts = [
            {"key": b"\xff%d" % key, "value": rng.randbytes(size), "lease": rng.choice(leases)}
            for key in rng.sample(range(300), 60)
            for size in [rng.choice([0, 1, 127, 128, 5_000, 40_000])]
        ]
        client.call(pb.TxnRequest(success=[{"request_put": put} for put in puts]))
    client.call(pb.DeleteRangeRequest(key=puts[0]["key"]))  # no key has the last revision
    revision, held = contents(client)
    deletions = watch_from(client, revision).receive().events
    assert len(deletions) == 1

    etcdctl, path = Etcdctl(url, tmp_path), tmp_path / "db"
    etcdctl("snapshot", "save", path)
    assert etcdctl.json("snapshot", "status", path)["revision"] == revision
    with etcd_on(path) as restored:
        assert contents(restored) == (revision, held)
        assert watch_from(restored, revision - 1).receive().compact_revision == revision
        assert watch_from(restored, revision).receive().events == deletions
        resumed, old = watch_from(restored, revision + 1), held[0][0]
        restored.call(pb.PutRequest(key=old.key))
        (event,) = resumed.receive().events
        assert (event.kv.key, event.kv.mod_revision) == (old.key, revision + 1)
        assert event.kv.create_revision == old.create_revision
        assert event.kv.version == old.version + 1
        revoked = restored.call(pb.LeaseRevokeRequest(ID=7)).header.revision
        restored.call(pb.CompactionRequest(revision=revoked, physical=True))
        kept = [item for item in held[0][1:] if item.lease != 7]
        assert contents(restored)[1][0][1:] == kept
    client.call(pb.DeleteRangeRequest(**ALL))


@pytest.mark.needs("etcd", "etcdctl")
def test_a_watch_on_etcd_gets_all_of_the_last_revision_even_if_that_was_compacted(client, tmp_path):
    for key in b"last/a", b"last/b", b"last/c":
        client.call(pb.PutRequest(key=key))
    delete = {"request_delete_range": {"key": b"last/b", "range_end": b"last0"}}
    txn = pb.TxnRequest(success=[{"request_put": {"key": b"last/a"}}, delete])
    revision = client.call(txn).header.revision
    events = watch_from(client, revision).receive().events
    client.call(pb.CompactionRequest(revision=revision))
    (tmp_path / "db").write_bytes(saved(client))
    with etcd_on(tmp_path / "db") as restored:
        assert contents(restored) == contents(client)
        assert (len(events), watch_from(restored, revision).receive().events) == (3, events)


@pytest.mark.thorough
def test_a_store_that_has_evicted_its_last_changes_takes_an_empty_revision():
    full = etcd_cluster(settings={"store": {"max_bytes": 1 << 20}})
    with full as (_, urls), GrpcClient(urls["n1"]) as client:
        client.call(pb.PutRequest(key=b"large", value=bytes(1_200_000)))
        deleted = client.call(pb.DeleteRangeRequest(key=b"large")).header.revision
        client.call(pb.LeaseGrantRequest(TTL=HOUR_S))
        assert watch_from(client, deleted).receive().canceled
        assert client.begin(pb.SnapshotRequest()).receive().header.revision == deleted + 1
        assert client.call(pb.PutRequest(key=b"next")).header.revision == deleted + 2


@pytest.mark.usefixtures("large")
def test_a_snapshot_is_of_one_moment_whatever_happens_while_it_is_read(client):
    client.call(pb.LeaseGrantRequest(ID=9, TTL=HOUR_S))
    revision = client.call(pb.PutRequest(key=b"leased", lease=9)).header.revision
    before, stream = saved(client), client.begin(pb.SnapshotRequest())
    first = stream.receive()
    assert first.header.revision == revision
    client.call(pb.LeaseRevokeRequest(ID=9))
    emptied = client.call(pb.DeleteRangeRequest(**ALL)).header.revision
    client.call(pb.CompactionRequest(revision=emptied))
    assert len(saved(client)) < 100_000  # and the node has replaced its file
    assert rest_of(stream, first) == before


@pytest.mark.portable
def test_json_gives_the_same_file(url, client):
    client.call(pb.PutRequest(key=b"json", value=bytes(100_000)))
    with opened(url, "/v3/maintenance/snapshot", {}) as response:
        blobs = [base64.b64decode(json.loads(line)["result"]["blob"]) for line in response]
    assert b"".join(blobs) == saved(client)


@pytest.mark.thorough
@pytest.mark.usefixtures("large")
def test_calls_are_limited_and_a_cancelled_one_leaves_nothing(shared, client):
    gateway, directory = gateway_of(shared[0]), gateway_dir(shared[0].directory, "n1")
    names = sorted(os.listdir(directory))
    streams = [client.begin(pb.SnapshotRequest()) for _ in range(MAX_SNAPSHOTS)]
    for stream in streams:
        stream.receive()
    with pytest.raises(StatusError, match="too many requests"):
        saved(client)
    assert sorted(os.listdir(directory)) == names
    for stream in streams:
        stream.cancel()
    wait_until("the exports end", lambda: not gateway.children() or None, timeout_ms=WAIT_MS)
    assert saved(client)


@pytest.mark.thorough
@pytest.mark.usefixtures("large")
def test_a_call_whose_export_is_killed_fails(shared, client):
    gateway = gateway_of(shared[0])
    wait_until("earlier exports end", lambda: not gateway.children() or None, timeout_ms=WAIT_MS)
    stream = client.begin(pb.SnapshotRequest())
    first = stream.receive()
    (child,) = gateway.children()
    child.kill()
    with pytest.raises(StatusError, match=r"13, .*ended with -9"):
        rest_of(stream, first)


def test_a_node_that_cannot_take_a_snapshot_says_why(shared, client):
    obstacle = shared[0].directory / "n1" / "snap" / WRITING_NAME
    client.call(pb.PutRequest(key=b"unsaved"))
    obstacle.mkdir(parents=True)
    try:
        with pytest.raises(StatusError, match=r"13, .*n1 cannot take a snapshot: .*directory"):
            saved(client)
    finally:
        obstacle.rmdir()
    assert b"unsaved" in saved(client)


@pytest.mark.thorough
def test_a_follower_saves_acknowledged_writes_also_without_a_leader_and_its_export_ends_with_it():
    with etcd_cluster(3) as (live, urls), GrpcClient(urls["n1"]) as client:
        with GrpcClient(urls["n2"]) as other:
            for number in range(3):
                other.call(pb.PutRequest(key=b"key-%d" % number, value=bytes(1_000_000)))
        file = saved(client)
        assert b"key-2" in file
        live.cluster.act("kill", ["n2", "n3"])
        wait_until(
            "n1 has no leader",
            lambda: not client.call(pb.StatusRequest()).leader or None,
            timeout_ms=WAIT_MS,
        )
        assert saved(client) == file
        client.begin(pb.SnapshotRequest()).receive()
        children = gateway_of(live).children()
        assert children
        live.cluster.act("kill", ["n1"])
        wait_until(
            "the export ends", lambda: all(map(has_ended, children)) or None, timeout_ms=WAIT_MS
        )


@pytest.mark.thorough
def test_a_node_that_has_started_without_a_quorum_saves_what_it_has():
    with etcd_cluster(2) as (live, urls):
        with GrpcClient(urls["n1"]) as client:
            client.call(pb.PutRequest(key=b"the last copy"))
            file = saved(client)
        live.cluster.act("kill", ["n1", "n2"])
        live.cluster.act("start", ["n1"])
        with GrpcClient(urls["n1"]) as client:
            assert saved(client) == file
