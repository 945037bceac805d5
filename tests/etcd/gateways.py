"""Clusters with etcd gateways, for tests."""

from contextlib import contextmanager
from functools import partial

from tests.cluster.harness import live_cluster, wait_until
from tests.etcd.grpc_client import GrpcClient, StatusError
from zraft.etcd.rpc.messages import pb


@contextmanager
def etcd_cluster(nodes=1, *, settings=None, make=live_cluster, **options):
    """Start a cluster; yield it, and the URL of each node's gateway by the node's name."""
    settings = settings or {}
    settings = {**settings, "etcd": {"listen": "0", **settings.get("etcd", {})}}
    with make(nodes, settings=settings, **options) as live:
        yield live, {name: live.cluster.file.etcd_url(name) for name in live.names}


@contextmanager
def borrowed_etcd_cluster(borrow, nodes, **options):
    """Like `etcd_cluster`, but borrowed. A gateway learns of a new leader later than its node."""
    with etcd_cluster(nodes, make=partial(borrow, live_cluster), **options) as (live, urls):
        for url in urls.values():
            wait_until(f"{url} has a leader", partial(_read, url), timeout_ms=30_000)
        yield live, urls


def _read(url):
    try:
        with GrpcClient(url) as client:
            return client.call(pb.RangeRequest(key=b"any"), hasleader="true")
    except ConnectionError, StatusError:
        return None
