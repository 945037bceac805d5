"""A helper that runs a zraft cluster and prints its nodes' pids: `<nodes> <sockets> <data>`.

It is a process of its own so that PYTHONPATH can give it the zraft of another commit.
"""

from __future__ import annotations

import sys
from pathlib import Path

from tests.bench.helper import say
from tests.bench.place import Place, open_cluster

if __name__ == "__main__":
    nodes, sockets, data = sys.argv[1:]
    with open_cluster(Place(Path(sockets), Path(data), ""), int(nodes)) as cluster:
        say(" ".join(str(row.pid) for row in cluster.table().values()))
        sys.stdin.read()
