"""What clients of a gateway see while leaders die and nodes are cut off."""

import json

import pytest

from tests.cluster.harness import STEADY, wait_until
from tests.etcd.gateways import borrowed_etcd_cluster, etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from zraft.client.engine.confirmer_choice import SURVEY_ROUNDS
from zraft.client.engine.nodes import Member
from zraft.client.net.discovery import DiscoveredCluster, Discovery
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

NO_LEADER = (14, "etcdserver: no leader")
TIMED_OUT = (14, "etcdserver: request timed out")


@pytest.fixture
def three(borrow):
    with borrowed_etcd_cluster(borrow, 3) as running:
        yield running


@pytest.fixture
def key(request):
    return request.node.name.encode()


def follower_of(cluster):
    leader = cluster.leader()
    return next(name for name in cluster.names if name != leader)


def test_writes_across_the_death_of_the_leader_succeed_and_apply_once(three, key):
    cluster, urls = three
    with GrpcClient(urls[follower_of(cluster)]) as client:
        put = pb.PutRequest(key=key)
        client.call(put)
        writes = [client.begin(put) for _ in range(100)]
        cluster.cluster.act("kill", [cluster.leader()])
        writes += [client.begin(put) for _ in range(100)]
        assert len({write.result().header.revision for write in writes}) == 200
        assert client.call(pb.RangeRequest(key=key)).kvs[0].version == 201


@pytest.mark.thorough
def test_a_serializable_read_sees_what_the_same_port_has_acknowledged(three, key):
    cluster, urls = three
    with GrpcClient(urls[follower_of(cluster)]) as client:
        for _ in range(300):
            revision = client.call(pb.PutRequest(key=key)).header.revision
            read = client.call(pb.RangeRequest(key=key, serializable=True))
            assert read.kvs[0].mod_revision == revision


@pytest.mark.thorough
def test_the_port_of_a_follower_that_lags_by_more_than_a_second_does_not_go_back():
    patient = {"timing": {"election_min_ms": 4_000, "election_max_ms": 5_000}}
    with etcd_cluster(3, settings=patient) as (cluster, urls):
        late = follower_of(cluster)
        with GrpcClient(urls[late]) as client:
            client.call(pb.PutRequest(key=b"k"))
            client.call(pb.RangeRequest(key=b"k"))
            cluster.cluster.faults.delay([(cluster.leader(), late)], 1_500)
            for end in (b"", b"l"):
                revision = client.call(pb.PutRequest(key=b"k")).header.revision
                read = client.call(pb.RangeRequest(key=b"k", range_end=end, serializable=True))
                assert read.kvs[0].mod_revision == revision
            revision, watch = client.call(pb.PutRequest(key=b"k")).header.revision, client.watch()
            watch.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")))
            assert watch.receive().header.revision == revision
            cluster.cluster.faults.heal()
            client.call(pb.PutRequest(key=b"k"))
            assert [event.kv.mod_revision for event in watch.receive().events] == [revision + 1]


@pytest.mark.thorough
def test_a_gateway_finds_the_other_members_and_keeps_its_own_node_first(three):
    cluster, _ = three
    file = cluster.cluster.file
    home = Member(file.member_id("n2"), "n2", file.endpoint("n2", "client"))
    alone = DiscoveredCluster(
        [home], file.cluster_bytes, None, cluster.directory, is_exempt=True, has_home=True
    )
    found = Discovery(alone).refresh()
    assert [member.name for member in found.members] == ["n2", "n1", "n3"]
    assert found._replace(members=[home]) == alone


def test_cancelled_writes_do_not_hold_back_later_ones():
    with etcd_cluster() as (_, urls), GrpcClient(urls["n1"]) as client:
        for _ in range(200):
            client.begin(pb.PutRequest(key=b"k")).cancel()
        assert client.call(pb.PutRequest(key=b"k")).header.revision > 1


@pytest.mark.thorough
def test_an_isolated_node_says_no_leader_and_its_watches_continue_afterwards(three, key):
    cluster, urls = three
    isolated, leader = follower_of(cluster), cluster.leader()
    with GrpcClient(urls[isolated]) as client, GrpcClient(urls[leader]) as other:
        client.call(pb.PutRequest(key=key, value=b"old"))
        client.call(pb.RangeRequest(key=key))
        patient, strict = client.watch(), client.watch(hasleader="true")
        for stream in (patient, strict):
            stream.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))
            assert stream.receive().created
        cluster.cluster.faults.isolate([isolated])
        with pytest.raises(StatusError) as ended:
            strict.receive()
        assert ended.value.args == NO_LEADER
        for request in (pb.PutRequest(key=key, value=b"refused"), pb.RangeRequest(key=key)):
            with pytest.raises(StatusError) as refused:
                client.call(request, grpc_timeout="2S")
            assert refused.value.args == NO_LEADER
        other.call(pb.PutRequest(key=key, value=b"new"))
        assert client.call(pb.RangeRequest(key=key, serializable=True)).kvs[0].value == b"old"
        cluster.cluster.faults.heal()
        assert [event.kv.value for event in patient.receive().events] == [b"new"]


def read_until_witnessed(cluster, client):
    """Read until a get succeeds for which the nodes gave nothing but an unconfirmed answer."""
    offsets = dict.fromkeys(cluster.names, 0)

    def new_codes():
        events = []
        for name in cluster.names:
            cluster.status(name, timeout_ms=30_000)  # which makes the node write its trace
            trace = (cluster.directory / name / "trace.jsonl").read_bytes()
            start, offsets[name] = offsets[name], trace.rfind(b"\n") + 1
            events += map(json.loads, trace[start : offsets[name]].splitlines())
        return [event["code"] for event in events if event["event"] == "request.answered"]

    def look():
        for _ in range(SURVEY_ROUNDS):
            client.call(pb.RangeRequest(key=b"k"))
        new_codes()
        client.call(pb.RangeRequest(key=b"k"))
        return new_codes() == ["UNCONFIRMED"] or None

    wait_until("a read that witnesses confirm", look, timeout_ms=90_000)


@pytest.mark.thorough
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_no_read_succeeds_from_the_moment_that_its_node_is_isolated(borrow, role):
    """The others still follow the same leader then, so their word would confirm a read."""
    traced = STEADY | {"logging": {"trace": "full"}}
    with borrowed_etcd_cluster(borrow, 3, settings=traced) as (cluster, urls):
        node = cluster.leader() if role == "leader" else follower_of(cluster)
        with GrpcClient(urls[node]) as client:
            read_until_witnessed(cluster, client)
            cluster.cluster.faults.isolate([node])
            with pytest.raises(StatusError) as refused:
                client.call(pb.RangeRequest(key=b"k"), grpc_timeout="1S")
            assert refused.value.args in {NO_LEADER, (4, "context deadline exceeded")}
            cluster.cluster.faults.heal()


@pytest.mark.thorough
def test_a_write_that_may_still_commit_is_reported_as_timed_out(three, key):
    cluster, urls = three
    leader = cluster.leader()
    with GrpcClient(urls[leader]) as client:
        client.call(pb.PutRequest(key=key))
        followers = [name for name in cluster.names if name != leader]
        cluster.cluster.act("pause", followers)
        with pytest.raises(StatusError) as failed:
            client.call(pb.PutRequest(key=key, value=b"maybe"), grpc_timeout="2S")
        cluster.status(leader)  # by its answer, the node has written what it took
        segments = (cluster.directory / leader / "wal").iterdir()
        is_in_log = any(b"maybe" in one.read_bytes() for one in segments)  # unless it stepped down
        assert failed.value.args == (TIMED_OUT if is_in_log else NO_LEADER)
        cluster.cluster.act("resume", followers)
