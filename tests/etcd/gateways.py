"""Clusters with etcd gateways, for tests."""

from contextlib import contextmanager

from tests.cluster.harness import live_cluster


@contextmanager
def etcd_cluster(nodes=1, *, settings=None, **options):
    """Start a cluster; yield it, and the URL of each node's gateway by the node's name."""
    settings = settings or {}
    settings = {**settings, "etcd": {"listen": "0", **settings.get("etcd", {})}}
    with live_cluster(nodes, settings=settings, **options) as live:
        yield live, {name: live.cluster.file.etcd_url(name) for name in live.names}
