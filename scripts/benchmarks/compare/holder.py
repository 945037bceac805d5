"""A helper that runs a zraft cluster and prints its nodes' pids.

Its arguments are `<nodes> <transport> <sockets> <data> <settings in JSON>`. It is a process of its
own so that PYTHONPATH can give it the zraft of another commit.
"""

import json
import sys
from pathlib import Path

from scripts.benchmarks.helper import say
from scripts.benchmarks.place import Place, open_cluster

if __name__ == "__main__":
    nodes, transport, sockets, data, given = sys.argv[1:]
    place = Place(Path(sockets), Path(data), "")
    with open_cluster(
        place, int(nodes), transport=transport, settings=json.loads(given)
    ) as cluster:
        say(" ".join(str(row.pid) for row in cluster.table().values()))
        sys.stdin.read()
