"""After a restart, `snapshot take` waits for the restarted node, and for no other."""

from types import SimpleNamespace

import pytest

from tests.support.statuses import answer
from zraft.cluster.backup.snapshots import _wait_for_restarts
from zraft.cluster.connect.view import NotYet


@pytest.mark.parametrize(("uptime_ms", "is_awaited"), [(4_000, True), (6_000, False)])
def test_a_node_that_lags_is_awaited_only_if_it_has_restarted(uptime_ms, is_awaited):
    members = {"voters": ["n1", "n2", "n3"], "last_index": 9}
    statuses = {
        "n1": answer("n1", role="leader", leader="n1", applied=9, **members),
        "n2": answer("n2", role="follower", leader="n1", applied=9, uptime_ms=0, **members),
        "n3": answer("n3", role="follower", leader=None, applied=5, uptime_ms=uptime_ms, **members),
    }
    cluster = SimpleNamespace(
        table=dict, statuses=lambda: statuses, watch=lambda until, *_: until(statuses)
    )
    found = _wait_for_restarts(cluster, ["n2", "n3"], SimpleNamespace(elapsed_ms=5_000))
    assert found == (NotYet("n3 is starting, or has no leader") if is_awaited else True)
