"""A cluster outlives its run directory, which systemd deletes at a user's last logout."""

import os
import shutil
import signal

import pytest

import zraft
from tests.cluster.harness import NAME, STEADY, live_cluster, wait_until
from zraft.cluster.connect.supervisors.launch import wait_for_end
from zraft.cluster.connect.supervisors.record import read_state
from zraft.cluster.control import Cluster, UpSpec
from zraft.node.setup import read_plan

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.thorough
def test_everything_finds_each_other_again():
    with live_cluster(3, settings=STEADY) as live, zraft.Client(NAME, environ=live.environ) as old:
        old.kv.put("a", "1")
        pids = {name: live.status(name).pid for name in live.names}
        shutil.rmtree(live.run)
        old.kv.put("b", "2")
        with zraft.Client(NAME, environ=live.environ) as new:
            assert new.kv.get("b") == b"2"
        control = Cluster.open(NAME, live.environ)
        control.act("restart", ["n2"])  # it has to reach the others' new sockets
        control.wait_for(["up=3", "converged"])
        control.close()
        assert all(live.status(name).pid == pids[name] for name in ("n1", "n3"))
        assert len(live.events("n1", "socket.restored")) == 4
        assert (live.run / "zraft").stat().st_mode & 0o777 == 0o700


def test_up_takes_over_nodes_that_lost_both_supervisor_and_sockets():
    with live_cluster(1) as live:
        pid, supervisor = live.status("n1").pid, live.cluster.supervisor().pid
        os.kill(supervisor, signal.SIGKILL)
        wait_for_end(supervisor, 10_000)
        shutil.rmtree(live.run)
        live.cluster.close()
        assert Cluster.up(UpSpec(name=NAME), live.environ).pids == {"n1": pid}


@pytest.mark.thorough
def test_a_directory_that_others_could_write_is_not_used_until_it_is_private():
    with live_cluster(1) as live:
        sockets = live.run / "zraft"
        sockets.chmod(0o777)
        shutil.rmtree(live.cluster.file.socket_dir)
        lost = wait_until("it", lambda: live.events("n1", "socket.lost") or None, timeout_ms=10_000)
        assert "lets others in" in lost[0]["reason"]
        assert not any(sockets.iterdir())
        sockets.chmod(0o700)
        with zraft.Client(NAME, environ=live.environ) as client:
            client.kv.put("a", "1")


@pytest.mark.thorough
def test_a_node_that_starts_without_the_directory_makes_it():
    with live_cluster(1) as live:
        live.cluster.down()
        shutil.rmtree(live.run / "zraft")
        plan = read_plan(live.directory / "n1")
        assert os.stat(plan.cluster.socket_dir).st_mode & 0o777 == 0o700


@pytest.mark.thorough
@pytest.mark.parametrize("obstacle", ["no parent", "open to others"])
def test_a_node_that_was_given_up_without_sockets_starts_when_they_are_back(obstacle):
    with live_cluster(1, settings={"supervisor": {"crash_limit": 2}}) as live:
        pid, supervisor = live.status("n1").pid, live.cluster.supervisor().pid
        os.kill(supervisor, signal.SIGSTOP)  # or it would make the directory again
        try:
            os.kill(pid, signal.SIGKILL)
            wait_for_end(pid, 10_000)
            shutil.rmtree(live.run)
            if obstacle == "no parent":
                live.run.touch()
            else:
                (live.run / "zraft").mkdir(parents=True)
                (live.run / "zraft").chmod(0o777)
        finally:
            os.kill(supervisor, signal.SIGCONT)
        try:
            wait_until(
                "it is given up",
                lambda: read_state(live.directory).nodes["n1"].fatal or None,
                timeout_ms=20_000,
            )
        finally:
            if obstacle == "no parent":
                live.run.unlink()
            else:
                (live.run / "zraft").chmod(0o700)
        with zraft.Client(NAME, environ=live.environ, timeout=15) as client:
            client.kv.put("a", "1")
