"""Clusters with etcd gateways, for tests."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager

from tests.cluster.harness import live_cluster


@contextmanager
def etcd_cluster(nodes=1, **options):
    """Start a cluster; yield it, and the URL of each node's gateway by the node's name."""
    with ExitStack() as stack:
        cluster = stack.enter_context(live_cluster(nodes, **options))
        urls = {}
        for name in cluster.names:
            words = [sys.executable, "-m", "zraft.etcd", "--dir", cluster.directory, "--node", name]
            process = stack.enter_context(
                subprocess.Popen(words, stdout=subprocess.PIPE, text=True)
            )
            stack.callback(process.kill)
            urls[name] = process.stdout.readline().strip()
        yield cluster, urls
