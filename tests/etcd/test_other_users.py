"""Without credentials, a port serves only the cluster's owner and root."""

import os

import pytest

from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from tests.etcd.test_process import cli
from tests.etcd.users import add_tenant, enable, log_in
from zraft.etcd.access.auth import NOT_THE_OWNER
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.slow, pytest.mark.needs("root")]

KEY = b"/app/key"


def other_user(url):
    client = GrpcClient(url)
    os.fchown(client.socket.fileno(), 65534, -1)
    return client


def assert_refused(action, *arguments):
    with pytest.raises(StatusError) as refusal:
        action(*arguments)
    assert refusal.value.args == NOT_THE_OWNER


def begin_watch(client):
    stream = client.watch()
    stream.send(pb.WatchRequest(create_request={"key": KEY}))
    return stream


def test_another_user_needs_a_password_or_the_flag():
    with etcd_cluster() as (live, urls):
        with GrpcClient(urls["n1"]) as owner, other_user(urls["n1"]) as other:
            owner.call(pb.PutRequest(key=KEY, value=b"secret"))
            assert_refused(other.call, pb.RangeRequest(key=KEY))  # these two have a fast path
            assert_refused(other.call, pb.PutRequest(key=KEY))
            assert_refused(other.call, pb.AuthUserAddRequest(name="root", password="mine"))
            assert_refused(begin_watch(other).receive)
            assert other.call(pb.MemberListRequest()).members

            add_tenant(owner, "app")
            enable(owner)
            log_in(other, "app")
            assert other.call(pb.RangeRequest(key=KEY)).kvs[0].value == b"secret"
            watch = begin_watch(other)
            assert watch.receive().created

            log_in(owner, "root")
            owner.call(pb.AuthDisableRequest())
            assert_refused(watch.receive)  # or it would have all rights now
            assert_refused(other.call, pb.RangeRequest(key=KEY))

        assert cli(live, "cluster", "up", "--etcd-insecure").returncode == 0
        with other_user(urls["n1"]) as other:
            assert other.call(pb.RangeRequest(key=KEY)).kvs[0].value == b"secret"
