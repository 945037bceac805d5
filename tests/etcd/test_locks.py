"""The Lock and Election services."""

import json
import subprocess
from itertools import count

import pytest

from tests.cluster.harness import wait_until
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from tests.etcd.json_client import b64, opened, post, with_error
from tests.support.etcd_server import etcd
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

_numbers = count()


@pytest.fixture
def name():
    return b"name%d" % next(_numbers)


def grant(client):
    return client.call(pb.LeaseGrantRequest(TTL=600)).ID


def queue(client, name):
    return client.call(pb.RangeRequest(key=name + b"/", range_end=name + b"0")).kvs


def wait_for_length(client, name, length):
    wait_until(
        f"{length} keys are queued",
        lambda: len(queue(client, name)) == length or None,
        timeout_ms=30_000,
    )


def line_up(client, name, number):
    """Return the lease and the call of each of some contenders, in the order of the queue."""
    contenders, before = [], len(queue(client, name))
    for position in range(1, number + 1):
        lease = grant(client)
        contenders.append((lease, client.begin(pb.LockRequest(name=name, lease=lease))))
        wait_for_length(client, name, before + position)
    return contenders


def test_waiters_get_the_lock_in_order_and_only_after_its_release(client, name):
    released = 0
    for lease, call in line_up(client, name, 4):
        held = call.result()
        assert held.key == b"%s/%x" % (name, lease)
        assert held.header.revision >= released
        released = client.begin(pb.UnlockRequest(key=held.key)).result().header.revision


def test_a_cancelled_waiter_leaves_and_lets_nobody_pass_the_holder(client, name):
    (_, holder), (_, cancelled), (_, last) = line_up(client, name, 3)
    cancelled.cancel()
    wait_for_length(client, name, 2)
    released = client.begin(pb.UnlockRequest(key=holder.result().key)).result().header.revision
    assert last.result().header.revision >= released


def test_calls_cancelled_during_their_put_leave_no_key(client, name):
    line_up(client, name, 1)
    leases = [grant(client) for _ in range(20)]
    calls = [client.begin(pb.LockRequest(name=name, lease=lease)) for lease in leases]
    client.call(pb.StatusRequest())  # so that they have begun
    for call in calls:
        call.cancel()
    client.call(pb.PutRequest(key=b"after their puts"))
    wait_for_length(client, name, 1)


def test_cancelling_a_call_does_not_remove_the_key_of_its_repetition(client, name):
    (_, holder), (lease, first) = line_up(client, name, 2)
    second = client.begin(pb.LockRequest(name=name, lease=lease))
    wait_until(
        "it has written",
        lambda: any(kv.version == 2 for kv in queue(client, name)) or None,
        timeout_ms=30_000,
    )
    first.cancel()
    client.begin(pb.UnlockRequest(key=holder.result().key)).result()
    key = second.result().key
    assert [item.key for item in queue(client, name)] == [key]


def test_a_waiter_whose_lease_has_ended_never_gets_the_lock(client, name):
    (first, holder), (second, waiter), (_, last) = line_up(client, name, 3)
    holder.result()
    for lease in (second, first):
        released = client.call(pb.LeaseRevokeRequest(ID=lease)).header.revision
    with pytest.raises(StatusError) as failed:
        waiter.result()
    assert failed.value.args == (2, "mutex: session is expired")
    assert last.result().header.revision >= released


@pytest.mark.thorough
def test_a_waiter_and_an_observer_outlast_the_leader():
    with etcd_cluster(3) as (cluster, urls):
        leader = cluster.leader()
        with GrpcClient(next(urls[name] for name in urls if name != leader)) as client:
            (_, holder), (_, waiter) = line_up(client, b"a", 2)
            observer = client.open("/v3electionpb.Election/Observe", pb.LeaderResponse)
            observer.send(pb.LeaderRequest(name=b"a"), is_last=True)
            key = observer.receive().kv.key
            assert holder.result().key == key
            cluster.cluster.act("kill", [leader])
            client.begin(pb.UnlockRequest(key=key)).result()
            assert observer.receive().kv.key == waiter.result().key


def test_an_observer_sees_each_value_of_each_leader(client, name):
    observer = client.open("/v3electionpb.Election/Observe", pb.LeaderResponse)
    observer.send(pb.LeaderRequest(name=name), is_last=True)
    first = client.begin(pb.CampaignRequest(name=name, lease=grant(client), value=b"a")).result()
    assert observer.receive().kv.value == b"a"
    second = client.begin(pb.CampaignRequest(name=name, lease=grant(client), value=b"d"))
    for value in (b"b", b"c"):
        client.begin(pb.ProclaimRequest(leader=first.leader, value=value)).result()
    resigned = client.begin(pb.ResignRequest(leader=first.leader)).result().header.revision
    assert second.result().header.revision >= resigned
    assert [observer.receive().kv.value for _ in range(3)] == [b"b", b"c", b"d"]


@pytest.mark.needs("etcdctl")
@pytest.mark.parametrize("words", [["lock"], ["elect", "value"]])
def test_etcdctl_and_the_service_exclude_each_other(url, client, name, words):
    ((_, before),) = line_up(client, name, 1)
    command = ["etcdctl", f"--endpoints={url}", words[0], name, *words[1:]]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as etcdctl:
        try:
            wait_for_length(client, name, 2)
            ((_, after),) = line_up(client, name, 1)
            client.begin(pb.UnlockRequest(key=before.result().key)).result()
            key = etcdctl.stdout.readline().strip()
            held = client.call(pb.RangeRequest(key=key))
            assert held.count == 1
        finally:
            etcdctl.terminate()
    assert after.result().header.revision > held.header.revision


def story(url):
    """Return the answers to JSON requests, without what must differ between two servers."""
    name = b64("e")
    leader = {"name": name, "key": b64("e/1f"), "rev": 4, "lease": 31}
    steps = [
        ("lease/grant", {"ID": 31, "TTL": 600}),
        ("lease/grant", {"ID": -31, "TTL": 600}),
        ("lock/lock", {"name": b64("l"), "lease": 7}),
        ("lock/lock", {"name": b64("l"), "lease": -31}),
        ("lock/unlock", {"key": b64("l/-1f")}),
        ("lock/unlock", {"key": b64("l/-1f")}),
        ("lock/unlock", {}),
        ("election/leader", {"name": name}),
        ("election/campaign", {"name": name, "lease": 7}),
        ("election/campaign", {"name": name, "lease": 31, "value": b64("1")}),
        ("election/campaign", {"name": name, "lease": 31, "value": b64("2")}),
        ("election/proclaim", {"leader": leader, "value": b64("3")}),
        ("election/proclaim", {"leader": leader | {"rev": 3}}),
        ("election/proclaim", {"leader": leader | {"lease": 7}}),
        ("election/proclaim", {}),
        ("election/resign", {}),
        ("election/resign", {"leader": leader | {"rev": 3}}),
        ("election/leader", {"name": name}),
        ("election/observe", {"name": name}),
        ("election/resign", {"leader": leader}),
        ("election/proclaim", {"leader": leader}),
        ("lock/lock", {"lease": 31}),
    ]
    answers = []
    for route, body in steps:
        with opened(url, f"/v3/{route}", body) as response:
            document = json.loads(response.readline())
        document = document.get("result", document)
        revision = document.pop("header", {}).get("revision")
        if route == "election/campaign":  # etcd's may be from before the call's last write
            revision = None
        answers.append((route, response.status, revision, document))
    return answers


@pytest.mark.thorough
@pytest.mark.needs("etcd")
def test_answers_and_errors_are_those_of_etcd():
    with etcd() as real, etcd_cluster() as (_, urls):
        expected = [(*head, with_error(document)) for *head, document in story(real.url)]
        assert story(urls["n1"]) == expected


def test_a_lock_without_a_lease_gets_one_of_a_minute(url, client, name):
    assert post(url, "lock/lock", {"name": b64(name.decode())})[0] == 200
    (item,) = queue(client, name)
    assert client.call(pb.LeaseTimeToLiveRequest(ID=item.lease)).grantedTTL == 60
