"""Like `holder`, for a cluster with etcd gateways.

Its arguments are `<nodes> <directory> <settings in JSON>`. It prints the URLs, the nodes' pids and
the gateways' pids. For each line that it reads, it tells whether a node is taking a snapshot.
"""

import json
import sys

import zraft
from scripts.benchmarks.helper import say
from zraft.system.interrupts import exit_on_signals

if __name__ == "__main__":
    nodes, directory, given = sys.argv[1:]
    with (
        exit_on_signals(),
        zraft.start(
            nodes=int(nodes), etcd=True, directory=directory, settings=json.loads(given)
        ) as cluster,
    ):
        control = cluster.up()
        rows = control.table().values()
        pids = [row.pid for row in rows], [row.etcd.pid for row in rows]
        say(json.dumps([cluster.etcd_urls, *pids]))
        for _ in sys.stdin:
            statuses = control.statuses().values()
            say(json.dumps(any(one is None or one.snapshot_taking for one in statuses)))
