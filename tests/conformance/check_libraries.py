"""The tests that ship with etcd3gw and aetcd, while the leader is killed and a node is isolated.

Both libraries talk to one endpoint, so they get a follower, and the faults hit the other nodes.
On etcd a test may fail: etcd drops a write that it has forwarded to the lost leader.
"""

import pytest

from tests.conformance import library_tests, programs
from tests.conformance.clusters import NODES, open_cluster
from tests.conformance.processes import LOG_TAIL

AETCD_TESTS = 60
AETCD_UNSUPPORTED = {  # zraft raises no alarm on request
    f"test_maintenance.py::test_{name}"
    for name in (
        "create_alarm_all_members",
        "create_alarm_specific_member",
        "list_alarms",
        "disarm_alarm",
    )
}


@pytest.fixture
def cluster(tmp_path):
    with open_cluster(tmp_path) as cluster:
        yield cluster


def failures_under_faults(cluster, node, run, *, first, total, record):
    """Inject the faults from test number `first` on; return the tests that did not pass."""
    step = (total - first) // 3
    run.wait_for_tests(first)
    with cluster.killed(cluster.leader()):
        run.wait_for_tests(first + step)
    leader = cluster.leader()
    with cluster.isolated(leader if leader != node else min(set(NODES) - {node})):
        outcomes = run.finish()
    record("outcomes", outcomes)
    assert len(outcomes) == total, run.program.output()[-LOG_TAIL:]
    return {name for name, outcome in outcomes.items() if outcome != "PASSED"}


def test_etcd3gw(cluster, tmp_path, record_property):
    node, total = cluster.followers()[0], library_tests.ETCD3GW_TESTS
    with library_tests.etcd3gw(cluster.urls[node], tmp_path) as run:
        failed = failures_under_faults(  # the first 16 tests need no server
            cluster, node, run, first=18, total=total, record=record_property
        )
    assert failed == set(), run.program.log


def test_aetcd(cluster, tmp_path, record_property):
    node = cluster.followers()[0]
    with library_tests.aetcd(*programs.aetcd(), cluster.urls[node], tmp_path) as run:
        failed = failures_under_faults(
            cluster, node, run, first=5, total=AETCD_TESTS, record=record_property
        )
    assert failed == (AETCD_UNSUPPORTED if cluster.is_zraft else set()), run.program.log
