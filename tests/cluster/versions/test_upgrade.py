"""The upgrade that the manual describes: install this version over the last one, then restart."""

import contextlib
import copy
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cluster.following import wait_for_problem
from tests.cluster.harness import LiveCluster, wait_until
from tests.cluster.supervised import NAME, home
from tests.cluster.writers import writers_on
from tests.releases.programs import (
    COMMAND,
    LAST,
    ROOT,
    python,
    release,
    unpack,
    with_oldest_libraries,
)
from tests.support import careless
from tests.support.accounts import Project
from tests.support.shops import STEADY, ShopProject, source
from zraft._version import __version__
from zraft.cluster.control import Cluster
from zraft.machine.levels import NEWEST

pytestmark = [pytest.mark.cluster, pytest.mark.needs("history")]

ALARMS = "apply.failed", "digest.", "node.failed", "process.", "repair.", "replay.", "tables."


@pytest.mark.parametrize("how", ["in place", pytest.param("elsewhere", marks=pytest.mark.slow)])
def test_a_rolling_upgrade_from_the_last_release_fails_no_write(how, tmp_path: Path) -> None:
    """In place, its supervisor and nodes run while their files change; clients notice nothing."""
    last = LAST
    before, installed = tmp_path / "before", tmp_path / "installed"
    unpack(last, before)
    installed.symlink_to(before)
    old = python(installed if how == "in place" else with_oldest_libraries(before, last))
    new = python(installed if how == "in place" else ROOT)
    with home() as place:
        place.environ.update(STEADY)  # an unplanned election may leave a plain write unknown

        def type_command(program, *words: str) -> None:
            subprocess.run(
                [*program, "-c", COMMAND, *words],
                env=place.environ,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                check=True,
            )

        type_command(old, "cluster", "up", "-C", NAME, "--nodes", "3")
        cluster = Cluster.open(NAME, place.environ)
        live = LiveCluster(place.state, place.run, place.environ, cluster, place.up())
        assert {live.status(name).version for name in live.names} == {last.version}
        with writers_on(live) as writers:
            installed.unlink()
            installed.symlink_to(ROOT)
            if how != "in place":
                type_command(new, "cluster", "up", "-C", NAME)
            type_command(new, "cluster", "restart", "-C", NAME, "--rolling")
            history = writers.stop()
        assert history
        assert [write for write in history if write.outcome != "ok"] == []
        statuses = live.converged()
        assert {status.version for status in statuses.values()} == {__version__}
        assert {status.level for status in statuses.values()} == {NEWEST.number}
        cluster.down()
        cluster.close()


@pytest.mark.thorough
def test_a_rolling_upgrade_with_a_class_and_a_database_raises_no_alarm(tmp_path):
    """The user's code is the same, so no node may doubt a result, or ask for a deploy."""
    before, installed = tmp_path / "before", tmp_path / "installed"
    unpack(LAST, before)
    installed.symlink_to(before)
    with home() as place:
        project = Project(place)
        project.environ["PYTHONPATH"] = f"{installed}:{installed}/supervisor"
        project.write(careless.Release().source)
        (project.directory / "data.txt").write_text("0")
        (project.directory / "zraft.toml").write_text(careless.SETTINGS)
        printed = project.run(
            "cluster up -n 3 --object bank:Ledger --object bank:Book --config zraft.toml"
        )
        writer = careless.Writer(project)
        writer.start()
        try:
            wait_until("a write", lambda: writer.told[careless.Book] or None, timeout_ms=30_000)
            installed.unlink()
            installed.symlink_to(ROOT)
            printed += project.run("cluster up") + project.run("cluster restart --rolling")
            wait_until(
                "the level rises",
                lambda: (
                    project.json("cluster status")["level"]["in_force"] == NEWEST.number or None
                ),
                timeout_ms=30_000,
            )
        finally:
            writer.end()

        assert "warning" not in printed
        assert "cluster restart --rolling" in printed.rpartition("Next")[2]
        status = project.json("cluster status")
        codes = {one["code"] for one in status["problems"]}
        assert codes.isdisjoint({"voter-awaited", "results-differ", "results-unchecked"})
        assert len(status["builds"]) <= 1
        assert {node["incarnation"] for node in status["nodes"]} == {2}
        lines = project.run("logs tail --json -n 100000 --level warning").splitlines()
        events = {json.loads(line)["event"] for line in lines}
        assert not [name for name in events if name.startswith(ALARMS)]
        with project.client() as client:
            for kind, told in writer.told.items():
                assert told.items() <= client.proxy(kind).booked().items()
        project.write(careless.Release(signature=1, columns=2).source)
        assert "warning" not in project.run("cluster deploy")


SUMS = """
import zraft

class Sums(zraft.Replicated):
    sums: list[float]

    @zraft.command
    def add(self) -> list[float]:
        self.sums.append(sum([0.1] * 10))  # Python 3.12 has changed this sum
        return list(self.sums)
"""


@pytest.mark.thorough
@pytest.mark.needs("python-3.11")
def test_classes_reach_a_newer_python_only_after_a_clean_stop(tmp_path):
    last_on_3_11 = release("0.14.0")
    before = with_oldest_libraries(unpack(last_on_3_11, tmp_path / "before"), last_on_3_11)
    with home() as place:
        old = Project(place)
        new = copy.copy(old)
        old.environ = new.environ | {"PYTHONPATH": f"{before}:{before}/supervisor"}
        old.write(SUMS)
        on_3_11 = {"python": before / "venv/bin/python"}
        old.run("cluster up -n 3 --object bank:Sums", **on_3_11)
        old.run("call Sums.add", **on_3_11)

        # After a crash, the new Python would replay the command.
        old.run("cluster down --now", **on_3_11)
        refused = new.run("cluster up", exits=78)
        assert "zraft -C t cluster down --here, and up from the old environment" in refused
        new.run("cluster down --here")
        old.run("cluster up", **on_3_11)

        old.run("cluster down", **on_3_11)
        new.run("cluster up")
        assert new.json("call Sums.add")["result"] == [0.9999999999999999, 1.0]
        new.run("cluster restart --rolling")


@pytest.mark.thorough
def test_a_half_upgraded_cluster_keeps_its_results_beside_an_odd_node(tmp_path):
    """The odd node is the last with the old release. The two releases wait for the third voter."""
    before, installed = tmp_path / "before", tmp_path / "installed"
    unpack(LAST, before)
    installed.symlink_to(before)
    with home() as place:
        project = ShopProject(place)
        project.environ["PYTHONPATH"] = f"{installed}:{installed}/supervisor"
        project.write("shop.py", source("import sys", '7 + any("/n3" in w for w in sys.argv)'))
        project.run("cluster up -n 3 --object shop:Shop")

        def lead(node):
            if project.json("cluster status")["leader"] != node:
                project.run(f"node transfer-leadership --to {node}")

        lead("n1")
        project.run("cluster wait --for up=3 --for converged")
        installed.unlink()
        installed.symlink_to(ROOT)
        project.run("cluster up")
        project.run("node restart n2")
        lead("n2")
        project.run("node stop n1")
        with ThreadPoolExecutor(1) as pool:
            selling = pool.submit(project.call, "sell")
            with contextlib.closing(Cluster.open(NAME, project.environ)) as cluster:
                assert "Shop.sell" in wait_for_problem(cluster, "voter-awaited").text
            project.run("node start n1")
            assert selling.result() == 7
        project.run("node stop n3")
        assert project.call("fees") == [7]


@pytest.mark.thorough
def test_up_says_once_that_it_has_replaced_an_older_supervisor(tmp_path: Path) -> None:
    """The nodes run already, so nothing else in the output shows that this step did its work."""
    last = LAST
    unpack(last, tmp_path)
    with home() as place:

        def up(installed: Path) -> str:
            return subprocess.check_output(
                [sys.executable, "-P", "-c", COMMAND, "cluster", "up", "-C", NAME, "--nodes", "1"],
                env={**place.environ, "PYTHONPATH": f"{installed}:{installed}/supervisor"},
                stdin=subprocess.DEVNULL,
                text=True,
            )

        up(tmp_path)
        assert f"supervisor upgraded from {last.version} to {__version__}" in up(ROOT)
        assert "supervisor upgraded" not in up(ROOT)
        with contextlib.closing(Cluster.open(NAME, place.environ)) as cluster:
            cluster.down()
