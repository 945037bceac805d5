"""A member's directory that was copied or restored: it lacks what the member said, so it may not
take part again, whatever its boot counter says."""

import shutil
import signal

import pytest

from tests.cluster.bare_nodes import BareNodes, bare_nodes
from tests.cluster.cli.test_cli import Shell
from tests.cluster.harness import STEADY, live_cluster, wait_until
from zraft.protocol.client import Code
from zraft.storage.watermarks import WatermarkFile

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def restore(nodes: BareNodes, name: str) -> None:
    """Put the copy `NAME.copy` in the place of a node's directory."""
    here = nodes.directory / name
    shutil.rmtree(here)
    shutil.copytree(nodes.base / f"{name}.copy", here)


def test_a_restored_directory_with_the_same_boot_count_ends_permanently() -> None:
    """It hung behind the leader for good. Now it says why, ends with 75, and is not started again:
    another start would have a boot count that nobody has heard."""
    with bare_nodes(3) as nodes:
        nodes.start_all()
        nodes.leader()
        name = nodes.follower()
        nodes.runs[name].kill()
        shutil.copytree(nodes.directory / name, nodes.base / f"{name}.copy")
        nodes.start_all()
        others = [other for other in nodes.names if other != name]
        leader = nodes.leader()
        for number in range(50):
            assert nodes.put(leader, b"%d" % number, b"x").code == Code.OK
        applied = nodes.status(leader).applied
        wait_until(
            "it has everything",
            lambda: nodes.status(name).applied >= applied or None,
            timeout_ms=10_000,
        )
        nodes.runs[name].kill()
        restore(nodes, name)
        # Only the leader has recorded that process. The other follower would send its watermarks,
        # which end the copy with 65 if they come first.
        (follower,) = {*others} - {leader}
        nodes.runs[follower].send(signal.SIGSTOP)
        assert nodes.start(name).end() == 75
        nodes.runs[follower].send(signal.SIGCONT)
        assert "another process" in nodes.err(name)
        for _ in range(2):
            assert nodes.start(name).end() == 65
        assert "must not vote" in nodes.err(name)
        assert nodes.put(nodes.leader(others), b"z", b"x").code == Code.OK


@pytest.mark.local_paths
def test_node_start_fails_if_the_node_ends_before_it_has_caught_up(tmp_path):
    with live_cluster(3) as live:
        zraft, directory = Shell(live), live.directory / "n1"
        zraft.run("node", "stop", "n1")
        shutil.copytree(directory, tmp_path / "copy")
        zraft.run("node", "start", "n1")
        zraft.run("node", "stop", "n1")
        shutil.rmtree(directory)
        shutil.copytree(tmp_path / "copy", directory)
        error = zraft.error("node", "start", "n1", expect=75)
        assert "another process" in error["why"]
        assert "node replace n1" in error["try"][0]


@pytest.mark.local_paths
def test_refused_images_of_a_majority_cost_the_real_directories_nothing(tmp_path):
    with live_cluster(3, settings=STEADY) as live:  # an image waits a second for n1's answer
        zraft, names = Shell(live), ("n2", "n3")
        for name in names:
            zraft.run("node", "pause", name)
            shutil.copytree(live.directory / name, tmp_path / name)
            zraft.run("node", "resume", name)
        zraft.run("kv", "put", "stock", "3")
        status = zraft.json("cluster", "status")

        def knows():
            marks = WatermarkFile(live.directory / "n1").load()
            known = {mark.member for mark in marks if mark.index >= status["commit"]}
            return known >= {*map(live.cluster.file.member_id, names)} or None

        wait_until("n1 knows how far they have got", knows, timeout_ms=10_000)
        zraft.run("node", "stop", *names)
        for name in names:
            shutil.move(live.directory / name, tmp_path / f"real-{name}")
            shutil.move(tmp_path / name, live.directory / name)
        for name in (*names, *names):  # refused by n1, and then by its own files
            assert "node replace" not in str(zraft.error("node", "start", name, expect=65))
        for command in (("cluster", "status"), ("doctor",)):
            assert b"node replace" not in zraft.run(*command, expect=None).stdout
        for name in names:
            shutil.rmtree(live.directory / name)
            shutil.move(tmp_path / f"real-{name}", live.directory / name)
        zraft.run("node", "start", *names)
        zraft.run("cluster", "wait", "--for", "converged", "--for", "up=3")
        zraft.run("kv", "put", "stock", "2")
