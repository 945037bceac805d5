"""A start takes as long as the data needs, and a start that fails says why."""

import shutil

import pytest
from msgspec.structs import replace

import zraft
from tests.cluster.harness import wait_until
from tests.cluster.in_process import run_in_process
from tests.cluster.slow_machines import PLAN, Slow
from tests.cluster.supervised import home
from zraft.cluster.control import Cluster, UpFailed, UpSpec
from zraft.cluster.restart.catchup import wait_caught_up
from zraft.cluster.restart.rolling import kill_and_restart_all
from zraft.protocol.node import TakeSnapshot
from zraft.transport.deadlines import IdleTimeout

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SHORT = IdleTimeout(6000)  # room for an interpreter to start on a busy machine
START_TIMEOUT_S = 6


@pytest.fixture
def place():
    with home() as made:
        made.environ[PLAN] = str(made.base / "plan")
        yield made


def filled(place, *, snapshot, stop_timeout_s=3):
    """Return a running cluster of one node with 25 commands."""
    settings = {
        "supervisor": {"start_timeout_s": START_TIMEOUT_S, "stop_timeout_s": stop_timeout_s}
    }
    where = place.base / "data"
    cluster = zraft.start(Slow, nodes=1, directory=where, settings=settings, environ=place.environ)
    with cluster.client() as client:
        for _ in range(25):
            client.command(b"")
    if snapshot:
        cluster.up().ask("n1", TakeSnapshot())
        taken = lambda: cluster.up().statuses()["n1"].snapshot_index or None  # noqa: E731
        wait_until("a snapshot", taken, timeout_ms=10_000)
    return cluster


def plan(place, text):
    (place.base / "plan").write_text(text)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "how",
    ["reads slowly", "computes", "imports busily", "imports with a busy child", "replays slowly"],
)
def test_up_outlasts_every_timeout_while_the_node_advances(place, how):
    with filled(place, snapshot=how != "replays slowly") as cluster:
        cluster.kill("n1")  # a clean stop would leave nothing to replay
        plan(place, how)
        events = []
        Cluster.up(UpSpec(name=cluster.name, timeout_ms=SHORT), cluster.environ, events.append)
        status = cluster.up().statuses()["n1"]
        assert status.applied >= status.restored_index
        if how == "reads slowly":
            assert status.loading_ms > 1000 * START_TIMEOUT_S
        assert cluster.up().table()["n1"].restarts == 0
        assert cluster.up().table()["n1"].progress == ""
        assert any(event.kind == "recovering" for event in events)


@pytest.mark.thorough
def test_a_restart_waits_for_the_load_unless_the_caller_set_a_timeout(place):
    with filled(place, snapshot=True) as cluster:
        plan(place, "reads slowly")
        (result,) = cluster.up().act("restart", ["n1"], timeout_ms=SHORT)
        assert result.failure is None
        (result,) = cluster.up().act("restart", ["n1"], timeout_ms=int(SHORT))
        assert result.failure.code == "supervisor.timeout"


@pytest.mark.thorough
@pytest.mark.parametrize("how", ["hangs", "imports forever"])
def test_a_start_that_neither_reads_nor_computes_is_killed_and_names_the_setting(place, how):
    with filled(place, snapshot=True) as cluster:
        plan(place, how)
        with pytest.raises(zraft.ZraftError, match=r"not ready within 6000 ms .*start_timeout_s"):
            cluster.restart("n1")
        assert "supervisor.start_timeout_s" in cluster.events("process.timed_out")[0]["msg"]
        cluster.kill("n1")


@pytest.mark.thorough
def test_a_stop_ends_although_the_snapshot_computes_forever(place):
    with filled(place, snapshot=False, stop_timeout_s=1) as cluster:
        plan(place, "never saves")
        (result,) = cluster.up().act("stop", ["n1"], timeout_ms=SHORT)
        assert (result.failure, result.signal) == (None, "SIGKILL")
        status = run_in_process(["cluster", "status", "-C", cluster.name], cluster.environ)
        assert "it made no progress within supervisor.stop_timeout_s" in status.stdout.decode()


@pytest.mark.thorough
def test_a_node_that_is_loading_says_so_and_stops_in_order(place):
    with filled(place, snapshot=True) as cluster:
        plan(place, "reads slowly")
        control = cluster.up()
        control.act("restart", ["n1"], timeout_ms=1)
        wait_until(  # it may report that it checks the snapshot first
            "the report of the load",
            lambda: control.table()["n1"].progress.startswith("loading its snapshot") or None,
            timeout_ms=20_000,
        )
        (result,) = control.act("stop", ["n1"])
        assert result.exit_code == 0
        assert len(cluster.events("snapshot.restored")) == 0


@pytest.mark.thorough
def test_a_node_that_is_loading_stops_a_restored_one(place):
    data, image = place.base / "data", place.base / "image"
    with zraft.start(Slow, nodes=2, directory=data, environ=place.environ) as cluster:
        control = cluster.up()
        control.act("stop", ["n2"])
        shutil.copytree(data / "n2", image)
        control.act("start", ["n2"])
        with cluster.client(timeout=30) as client:
            client.command(b"")
        control.ask("n1", TakeSnapshot())
        taken = lambda: control.statuses()["n1"].snapshot_index or None  # noqa: E731
        wait_until("a snapshot", taken, timeout_ms=10_000)
        control.act("stop", ["n1", "n2"])
        shutil.rmtree(data / "n2")
        image.rename(data / "n2")
        plan(place, "reads slowly")
        control.act("start", ["n2"])
        control.act("start", ["n1"], timeout_ms=1)
        ended = lambda: control.table()["n2"].state == "fatal" or None  # noqa: E731
        wait_until("the end of n2", ended, timeout_ms=30_000)
        # It may have answered even earlier, while it was checking that file.
        loads = lambda: "loading its snapshot" in control.table()["n1"].progress or None  # noqa: E731
        wait_until("n1 is still loading", loads, timeout_ms=30_000)
        assert "peer n1 knows" in control.table()["n2"].last_exit.stderr_tail
        cluster.kill("n1")


@pytest.mark.thorough
def test_start_gives_the_reason_of_a_node_that_stops_during_its_replay(place):
    cluster = filled(place, snapshot=False)
    cluster.up().down(now=True)  # a clean stop would leave nothing to replay
    cluster.stop()
    plan(place, "cannot replay")
    with pytest.raises(UpFailed, match="the class no longer fits its log") as caught:
        cluster.up()
    assert caught.value.exit_code == 65


@pytest.mark.thorough
def test_restart_returns_when_the_log_is_applied(place):
    with filled(place, snapshot=False) as cluster:
        plan(place, "replays slowly")
        cluster.restart("n1")
        status = cluster.up().statuses()["n1"]
        assert status.applied >= status.restored_index


@pytest.mark.thorough
def test_a_restart_of_all_nodes_at_once_returns_when_the_log_is_applied(place):
    with filled(place, snapshot=False) as cluster:
        plan(place, "replays slowly")
        kill_and_restart_all(cluster.up(), cluster.up().act, SHORT)
        status = cluster.up().statuses()["n1"]
        assert status.applied >= status.restored_index


def test_a_node_has_not_caught_up_with_a_leader_that_has_committed_nothing_yet(place, monkeypatch):
    with filled(place, snapshot=False) as cluster:
        control = cluster.up()
        done = control.statuses()["n1"]
        elected = replace(
            done, commit=0, applied=0, settled_index=0, restored_index=done.last_index
        )
        views = [elected, replace(elected, commit=done.commit, applied=3, settled_index=3), done]
        monkeypatch.setattr(control, "statuses", lambda **_: {"n1": views.pop(0)})
        (caught,) = wait_caught_up(control, control.act("resume", ["n1"]), 10_000)
        monkeypatch.undo()
        assert caught.done
        assert views == []


@pytest.mark.thorough
def test_restart_gives_the_reason_of_a_node_that_stops_during_its_replay(place):
    with filled(place, snapshot=False) as cluster:
        cluster.kill("n1")
        plan(place, "cannot replay")
        with pytest.raises(zraft.ZraftError, match="the class no longer fits its log"):
            cluster.restart("n1")


@pytest.mark.thorough
def test_restart_returns_for_a_node_that_cannot_reach_a_majority(place):
    with zraft.start(nodes=3, environ=place.environ) as cluster:
        cluster.partition("n1")
        assert cluster.restart("n1") == ["n1"]
        cluster.kill("n2", "n3")
        assert cluster.restart("n1") == ["n1"]
        assert cluster.up().statuses()["n1"].leader is None


@pytest.mark.thorough
@pytest.mark.parametrize("how", ["stop", "down"])
def test_a_stop_outlasts_every_timeout_while_the_node_saves_its_snapshot(place, how):
    with filled(place, snapshot=False) as cluster:
        plan(place, "saves slowly")
        control = cluster.up()
        if how == "stop":
            (result,) = control.act("stop", ["n1"], timeout_ms=SHORT)
            assert (result.failure, result.exit_code) == (None, 0)
        else:
            assert control.down(timeout_ms=SHORT).stopped == ["n1"]
        assert len([*(control.directory / "n1" / "snap").glob("*.snap")]) == 1
