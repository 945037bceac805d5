"""With one host lost, the other two repair their lost files, and every result stands."""

import os
import sys

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.storage.test_lost_files import cut_short, leave_dangling
from tests.hosts.clusters import HostCluster
from tests.hosts.network import hosts
from tests.hosts.test_deploy import ENVIRON, ROOT, WAIT_S, Calls, install

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

SMALL_SEGMENTS = {
    "ZRAFT_STORAGE_SEGMENT_BYTES": str(4 << 20),
    "ZRAFT_STORAGE_PREALLOC_BYTES": str(1 << 20),
}
FILL = """
import zraft
with zraft.Client(once=True, timeout=60) as client:
    for _ in range(8):
        client.kv.put("large", bytes(1 << 20))
"""


def test_the_last_two_members_repair_their_segments_and_snapshots_under_writes():
    with hosts(3, ENVIRON | SMALL_SEGMENTS) as made:
        a, b, c = made
        for host in made:
            path = [host.directory, ROOT, ROOT / "supervisor"]
            host.environ["PYTHONPATH"] = os.pathsep.join(map(str, path))
        install(1, *made)
        cluster = HostCluster(made)
        cluster.whole()
        c.power_off()
        calls = Calls(a)
        with calls.path.open("wb") as file, a.running(calls.line, stdout=file):
            calls.check(1, ["n1", "n2"])
            a.zraft("snapshot take n1,n2")
            a.run(f"{sys.executable} -c '{FILL}'")

            n1, n2 = a.cluster_directory() / "n1", b.cluster_directory() / "n2"
            first, _, *_ = sorted(n1.glob("wal/*.wal"))
            _, middle, _, *_ = sorted(n2.glob("wal/*.wal"))
            for snapshot in n1.glob("snap/*.snap"):
                snapshot.unlink()
            cut_short(first)
            leave_dangling(middle)

            def are_repaired():
                nodes = a.json("cluster status")["nodes"][:2]
                return all(node["up"] and not node["lost_file"] for node in nodes) or None

            wait_until("both are repaired", are_repaired, timeout_ms=WAIT_S * 1000)
            for node in ("n1", "n2"):  # a graceful stop would take another snapshot
                a.zraft(f"node kill {node}")
                a.zraft(f"node start {node}")
            calls.check(1, ["n1", "n2"])

            c.power_on()  # the other logs are compacted, so it needs a snapshot
            c.zraft("cluster up", timeout_s=WAIT_S)
            calls.check(1, ["n1", "n2", "n3"])
