"""During a change of voters, an operation must keep the majorities of the old and the new ones."""

import pytest

from tests.unit.cluster.lifecycle.test_deploy_steps import Deployed
from zraft.cluster.members.membership import would_lose_quorum
from zraft.cluster.provision.rekey import Announcement
from zraft.cluster.restart.rolling import RollingRestart
from zraft.errors import Unavailable
from zraft.protocol.node import PeerStatus
from zraft.protocol.supervisor import NodeRow


@pytest.fixture
def cluster(monkeypatch):
    """n5 leads. n3 and n4 are taking the places of n1 and n2."""
    monkeypatch.setattr("zraft.cluster.code.rolling_deploy.GRACE_MS", 1)
    cluster = Deployed(5)
    cluster.everywhere(voters=["n3", "n4", "n5"], outgoing=["n1", "n2", "n5"])
    return cluster


def stop(cluster, name):
    cluster.rows[name] = NodeRow(name=name, desired="down", state="down")


@pytest.mark.parametrize("name", ["n2", "n5"])
def test_a_restart_waits_for_the_old_majority(cluster, name):
    restart = RollingRestart(cluster, None, 20)
    assert restart._wait_until_dispensable(name) == [name]
    stop(cluster, "n1")
    assert restart._wait_until_dispensable("n3") == ["n3"]
    with pytest.raises(Unavailable):
        restart._wait_until_dispensable(name)


def test_a_restart_under_a_hold_takes_one_node_of_each_set(cluster):
    restart = RollingRestart(cluster, None, 20, is_held=True)
    restart.left = ["n2", "n3", "n4", "n5"]
    assert restart._wait_until_dispensable("n1") == ["n1", "n3"]


def test_a_deploy_needs_a_spare_among_the_old_voters(cluster):
    stop(cluster, "n1")
    with pytest.raises(Unavailable, match="2 of 3 voters run, and 2 must stay up"):
        cluster.run(timeout_ms=100)
    assert cluster.steps == []


def test_a_deploy_needs_the_links_between_the_old_voters(cluster):
    cluster.change("n1", peers=[PeerStatus("n2", connected=False)])
    with pytest.raises(Unavailable, match="n1 and n2 are not connected"):
        cluster.run(timeout_ms=100)
    assert cluster.steps == []


def test_a_host_that_completes_a_quorum_with_its_new_key_needs_both_majorities(cluster):
    announcement = Announcement(cluster, None, None, is_resumed=True)
    announcement._local = {"n5"}
    assert not announcement._is_confirmed({"n3": cluster.nodes["n3"]}, {})
    assert announcement._is_confirmed({name: cluster.nodes[name] for name in ("n1", "n3")}, {})


def test_a_removal_comes_after_the_change_and_so_needs_only_the_new_voters(cluster):
    leader = cluster.nodes["n5"]
    assert would_lose_quorum("n5", leader, ["n2", "n3", "n4", "n5"]) == ""
    assert "only n4 answer" in would_lose_quorum("n5", leader, ["n1", "n2", "n4", "n5"])
