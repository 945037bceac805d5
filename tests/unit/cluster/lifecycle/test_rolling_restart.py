"""A rolling restart halts at the first node that does not come back."""

import pytest

from tests.unit.cluster.lifecycle.scripted import Scripted
from zraft.errors import Unavailable
from zraft.protocol.node import PeerStatus
from zraft.protocol.supervisor import NodeRow

LONG_MS = 60_000  # a test that waits for it has failed


def nothing():
    pass


def failures(result):
    return {one.name: one.failure for one in result.results if one.failure}


def test_a_node_that_exits_while_it_catches_up_ends_the_restart_with_its_reason():
    cluster = Scripted(3)
    cluster.after_restart["n1"] = [lambda: cluster.exit("n1")]
    result = cluster.rolling_restart(timeout_ms=LONG_MS)
    assert (cluster.restarted, result.left) == (["n1"], ["n2", "n3"])
    assert failures(result)["n1"].exit_code == 78
    assert "the reason" in failures(result)["n1"].why


@pytest.mark.parametrize("count", [3, 5])
def test_no_further_node_stops_after_one_that_had_caught_up_has_exited(count):
    cluster = Scripted(count)
    cluster.after_restart["n1"] = [nothing, lambda: cluster.exit("n1")]
    result = cluster.rolling_restart(timeout_ms=LONG_MS)
    assert (cluster.restarted, [*failures(result)]) == (["n1"], ["n1"])


def test_a_node_that_its_supervisor_starts_again_is_awaited():
    cluster = Scripted(3)
    running = cluster.rows["n1"]
    cluster.after_restart["n1"] = [
        lambda: cluster.exit("n1", code=1, state="backoff"),
        lambda: cluster.rows.update(n1=running),
    ]
    cluster.after_restart["n2"] = [lambda: cluster.exit("n2")]
    assert [*failures(cluster.rolling_restart(timeout_ms=LONG_MS))] == ["n2"]


def test_no_sound_voter_stops_while_the_third_waits_for_a_snapshot():
    cluster = Scripted(3)
    cluster.change("n3", peers=[PeerStatus("n2", connected=True, state="snapshot")])
    with pytest.raises(Unavailable, match="without n1 only n3 of 3 voters"):
        cluster.rolling_restart(timeout_ms=50)
    assert cluster.restarted == []


@pytest.mark.parametrize(
    ("count", "why"), [(3, "only n3 of 3 voters (not ready: n2)"), (2, "only n2 of 2 voters")]
)
def test_the_wait_for_a_quorum_names_who_is_missing_and_the_cost_of_going_on(count, why):
    cluster = Scripted(count)
    if count == 3:
        cluster.change("n2", leader=None)
    with pytest.raises(Unavailable) as failed:
        cluster.rolling_restart(timeout_ms=50)
    assert failed.value.why == f"without n1 {why}"
    assert failed.value.try_[-1].endswith("n1    only if writes may stop until it is back")


def test_the_wait_for_a_stopped_member_advises_its_start():
    cluster, events = Scripted(3), []
    cluster.rows["n2"] = NodeRow(name="n2", desired="down", state="down")
    with pytest.raises(Unavailable) as failed:
        cluster.rolling_restart(timeout_ms=50, progress=events.append)
    assert "(not ready: n2)" in failed.value.why
    assert failed.value.try_[0] == "zraft -C t node start n2"
    assert events[0].advice == failed.value.advice[:1]


def test_a_node_that_has_failed_before_is_tried_first():
    cluster = Scripted(5)
    cluster.exit("n3")
    cluster.after_restart["n3"] = [lambda: cluster.exit("n3")]
    cluster.rolling_restart(timeout_ms=LONG_MS)
    assert cluster.restarted == ["n3"]


def test_a_node_that_has_applied_its_entries_has_not_caught_up_before_they_are_settled():
    cluster = Scripted(3)
    cluster.change("n1", settled_index=0)
    cluster.after_restart["n1"] = [nothing] * 5 + [lambda: cluster.exit("n1")]
    cluster.rolling_restart(timeout_ms=LONG_MS)
    assert cluster.restarted == ["n1"]
