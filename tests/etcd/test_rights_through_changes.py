"""Rights at a node that is back alone, and good credentials while others change the users."""

import pytest

from tests.cluster.cli.test_cli import Shell
from tests.cluster.harness import STEADY, wait_until
from tests.conformance.etcdctl import Etcdctl
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient
from tests.etcd.test_auth import status_of
from tests.etcd.test_users_and_rights import WAIT_MS, create, logged_in
from tests.etcd.users import PASSWORD, add_tenant, enable, log_in, revoke
from zraft.etcd.rpc.errors import NO_LEADER, NOT_READY
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

KEY = b"/app/k"
GET = pb.RangeRequest(key=KEY, serializable=True)


def come_back_alone(live, urls):
    """Kill all nodes, and start only n1. Return when its gateway listens."""

    def listens():
        try:
            with GrpcClient(urls["n1"]) as client:
                return client.call(pb.MemberListRequest())
        except ConnectionError:
            return None

    live.converged()
    live.cluster.act("kill", live.names)
    live.cluster.act("start", ["n1"])
    wait_until("the gateway listens", listens, timeout_ms=WAIT_MS)


def first_response(client, **metadata):
    """Return how a new watch of the history begins: with an error, or else with its event."""
    stream = client.watch(**metadata)
    return status_of(lambda: create(stream, key=KEY, start_revision=1)) or stream.receive()


def test_a_node_that_is_back_alone_serves_only_rights_that_its_log_has_not_replaced():
    with etcd_cluster(3, settings=STEADY) as (live, urls):
        url, zraft = urls["n1"], Shell(live)

        def rejoin():
            live.cluster.act("start", ["n2", "n3"])
            live.converged()

        with GrpcClient(url) as client:
            client.call(pb.PutRequest(key=KEY, value=b"secret"))
            live.converged()
            zraft.run("snapshot", "take", "n1")
            add_tenant(client, "app")
        come_back_alone(live, urls)
        with GrpcClient(url) as anyone:  # users alone do not limit it
            assert anyone.call(GET).kvs
            assert first_response(anyone).events
            assert status_of(log_in, anyone, "app") == NO_LEADER, "it may have missed the enable"

        rejoin()
        with GrpcClient(url) as client:
            enable(client)
            tokens = [log_in(client, name) for name in ("app", "root")]
        come_back_alone(live, urls)
        with GrpcClient(url) as client:
            for metadata in {}, *({"token": token} for token in tokens):
                assert first_response(client, **metadata) == NOT_READY
                for request in GET, pb.SnapshotRequest():
                    assert status_of(client.call, request, **metadata) == NO_LEADER
                assert client.call(pb.StatusRequest(), **metadata).errors == [NO_LEADER[1]]
        assert b"secret" in zraft.run("kv", "get", KEY, "--consistency=stale", "--at=n1").stdout

        rejoin()
        zraft.run("snapshot", "take", "n1")
        come_back_alone(live, urls)
        with logged_in(url, "app") as app:
            assert app.call(GET).kvs
            assert first_response(app).events
            assert app.call(pb.StatusRequest()).errors == [NO_LEADER[1]]
            assert status_of(log_in, app, "app", "set while it was down?") == NO_LEADER

        rejoin()
        with logged_in(url, "root") as root:
            revoke(root, "app", key=b"/app/", range_end=b"/app0")
        come_back_alone(live, urls)
        with GrpcClient(url) as client:
            assert [first_response(client, token=token) for token in tokens] == [NOT_READY] * 2
            assert client.call(pb.StatusRequest(), token=tokens[0]).errors == [NO_LEADER[1]]
            assert client.call(pb.StatusRequest()).errors == [NO_LEADER[1]], "no login works now"


@pytest.mark.needs("etcdctl")
def test_etcdctl_keeps_its_watch_and_its_lock_while_a_script_sets_everything_again(tmp_path):
    with etcd_cluster() as (_, urls), GrpcClient(urls["n1"]) as root:
        etcdctl, user = Etcdctl(urls["n1"], tmp_path), f"--user=app:{PASSWORD}"
        add_tenant(root, "app")
        root.call(pb.PutRequest(key=KEY, value=b"first"))
        enable(root)
        with (
            etcdctl.background(user, "watch", "--rev=1", KEY.decode()) as watch,
            etcdctl.background(user, "lock", "--ttl=6", "/app/lock") as lock,
        ):
            watch.wait_for_text("first")
            lock.wait_for_text("/app/lock/")
            lease = int(lock.output().split("/app/lock/")[1].split()[0], 16)

            def left_s():
                return root.call(pb.LeaseTimeToLiveRequest(ID=lease)).TTL

            def check(value):
                log_in(root, "root")
                root.call(pb.PutRequest(key=KEY, value=value.encode()))
                watch.wait_for_text(value)
                lock.wait_for("its lease runs down", lambda: 0 < left_s() <= 4)
                lock.wait_for("it renews its lease", lambda: left_s() > 4)

            log_in(root, "root")
            root.call(pb.AuthUserChangePasswordRequest(name="app", password=PASSWORD))
            check("same password")
            root.call(pb.AuthDisableRequest())
            root.call(pb.AuthEnableRequest())
            check("switched")
