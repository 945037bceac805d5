"""`store.max_txn_operations` holds for etcd's clients, zraft's own, and `kv txn`."""

import pytest

from tests.cluster.harness import wait_until
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient, StatusError
from tests.etcd.test_process import cli
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TOO_MANY = 3, "etcdserver: too many operations in txn request"


def puts(count):
    return [{"request_put": {"key": b"%d" % number}} for number in range(count)]


def outcome(client, operations):
    try:
        return len(client.call(pb.TxnRequest(success=operations)).responses)
    except StatusError as error:
        return error.args


@pytest.mark.thorough
def test_every_client_obeys_a_raised_limit():
    settings = {"store": {"max_txn_operations": 300}}
    with etcd_cluster(settings=settings) as (live, urls), GrpcClient(urls["n1"]) as client:
        wait_until(
            "the leader has written the limit",
            lambda: outcome(client, puts(300)) == 300 or None,
            timeout_ms=30_000,
        )
        assert outcome(client, puts(301)) == TOO_MANY
        assert outcome(client, [{"request_txn": {"success": puts(299)}}]) == 1
        assert outcome(client, [{"request_txn": {"success": puts(300)}}]) == TOO_MANY

        for count, code in ((300, 0), (301, 2)):
            (live.home / "txn").write_text("".join(f"put {key} v\n" for key in range(count)))
            done = cli(live, "kv", "txn", live.home / "txn")
            assert (done.returncode, "store.max_txn_operations" in done.stderr) == (code, code > 0)
