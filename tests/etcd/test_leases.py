"""The Lease service: expiry, renewals, and lists that are longer than a page."""

import pytest

from tests.etcd.grpc_client import StatusError
from zraft.etcd.rpc.messages import EventType, pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MANY = 1_100  # more than a page of keys or leases, and than the renewals that run at a time


def call_all(client, requests):
    responses = []
    for start in range(0, len(requests), 100):
        calls = [client.begin(request) for request in requests[start : start + 100]]
        responses += [call.result() for call in calls]
    return responses


def renewals(client):
    return client.open("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveResponse)


def test_a_lease_expires_with_all_its_keys_unless_it_is_renewed(client):
    kept, dropped = (client.call(pb.LeaseGrantRequest(TTL=1)) for _ in range(2))
    assert dropped.TTL == 2
    watch = client.watch()
    watch.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a", range_end=b"c")))
    assert watch.receive().created
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=k, lease=dropped.ID)) for k in (b"a", b"b")]
    client.call(pb.TxnRequest(success=puts))
    stream = renewals(client)
    while client.call(pb.LeaseTimeToLiveRequest(ID=dropped.ID)).TTL != -1:
        stream.send(pb.LeaseKeepAliveRequest(ID=kept.ID))
        assert stream.receive().TTL == 2
    assert client.call(pb.LeaseTimeToLiveRequest(ID=kept.ID)).grantedTTL == 2
    assert len(watch.receive().events) == 2
    first, second = watch.receive().events
    assert first.type == second.type == EventType.DELETE
    assert first.kv.mod_revision == second.kv.mod_revision


@pytest.mark.thorough
def test_many_leases_are_listed_and_their_renewals_are_answered_in_order(client):
    ttls = {number * (-1) ** number: 600 + number for number in range(1, MANY + 1)}
    call_all(client, [pb.LeaseGrantRequest(ID=lease, TTL=ttl) for lease, ttl in ttls.items()])
    listed = [lease.ID for lease in client.call(pb.LeaseLeasesRequest()).leases]
    assert sorted(lease for lease in listed if abs(lease) <= MANY) == sorted(ttls)
    # Every tenth lease is unknown. Its answer is ready sooner, and must wait for its turn.
    asked = [lease if lease % 10 else lease + 10**6 for lease in ttls]
    stream = renewals(client)
    for lease in asked:
        stream.send(pb.LeaseKeepAliveRequest(ID=lease), is_last=lease == asked[-1])
    answers = [(answer.ID, answer.TTL) for answer in iter(stream.receive, None)]
    assert answers == [(lease, ttls.get(lease, 0)) for lease in asked]


def test_all_keys_of_a_large_lease_are_listed_and_revoked_at_one_revision(client):
    lease = client.call(pb.LeaseGrantRequest(TTL=600)).ID
    keys = [b"many/%04d" % number for number in range(MANY)]
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, lease=lease)) for key in keys]
    call_all(client, [pb.TxnRequest(success=puts[at : at + 100]) for at in range(0, MANY, 100)])
    facts = client.call(pb.LeaseTimeToLiveRequest(ID=lease, keys=True))
    assert (sorted(facts.keys), facts.grantedTTL) == (keys, 600)
    assert 500 < facts.TTL < 600
    assert client.call(pb.LeaseRevokeRequest(ID=lease)).header.revision == facts.header.revision + 1
    assert client.call(pb.RangeRequest(key=b"many/", range_end=b"many0")).count == 0


@pytest.mark.parametrize("lease", [0, 10**9, -(1 << 63)])
def test_an_unknown_lease(client, lease):
    assert client.call(pb.LeaseKeepAliveRequest(ID=lease)).TTL == 0
    assert client.call(pb.LeaseTimeToLiveRequest(ID=lease)).TTL == -1
    with pytest.raises(StatusError) as failed:
        client.call(pb.LeaseRevokeRequest(ID=lease))
    assert failed.value.args == (5, "etcdserver: requested lease not found")


def test_the_longest_ttl_is_that_of_etcd(client):
    assert client.call(pb.LeaseGrantRequest(TTL=9 * 10**9)).TTL == 9 * 10**9
    with pytest.raises(StatusError) as failed:
        client.call(pb.LeaseGrantRequest(TTL=9 * 10**9 + 1))
    assert failed.value.args == (11, "etcdserver: too large lease TTL")
