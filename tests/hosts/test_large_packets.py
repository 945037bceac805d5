"""A path that drops large packets, as one with a wrong MTU does."""

import sys

import pytest

from tests.cluster.harness import STEADY
from tests.hosts.clusters import PATIENT, HostCluster, give_access
from tests.hosts.network import hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

NO_ELECTIONS = {f"ZRAFT_TIMING_{key.upper()}": str(ms) for key, ms in STEADY["timing"].items()}
WRITER = """
import zraft
with zraft.Client(timeout=4, once=False) as client:
    client.kv.put("small", "1", timeout=30)
    for _ in range(5):
        try:
            client.kv.put("large", bytes(20_000))
            print("ok")
        except zraft.OutcomeUnknown:
            print("unknown")
"""


def test_a_client_goes_around_a_leader_that_gets_no_large_packets():
    """The first large write has no session, so it cannot be sent again. Later ones are stored."""
    with hosts(4, PATIENT | NO_ELECTIONS) as (*three, laptop):
        cluster = HostCluster(three)
        give_access(cluster, laptop)
        laptop.way_to(cluster.host_of(cluster.whole()), most_bytes=1200)
        (laptop.directory / "writer.py").write_text(WRITER)
        outcomes = laptop.run(f"{sys.executable} writer.py").split()
        assert outcomes[1:] == ["ok"] * 4
