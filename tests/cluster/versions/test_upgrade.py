"""The upgrade that the manual describes: install this version over the last one, then restart."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.cluster.harness import LiveCluster
from tests.cluster.supervised import NAME, home
from tests.cluster.writers import writers_on
from tests.releases.programs import COMMAND, RELEASES, ROOT, unpack
from zraft._version import __version__
from zraft.cluster.control import Cluster
from zraft.machine.levels import NEWEST

pytestmark = [pytest.mark.cluster, pytest.mark.needs("history")]


def test_a_rolling_upgrade_from_the_last_release_fails_no_write(tmp_path: Path) -> None:
    """Its supervisor and nodes run while their files change; clients notice nothing."""
    last = RELEASES[-1]
    before, installed = tmp_path / "before", tmp_path / "installed"
    unpack(last, before)
    installed.symlink_to(before)
    with home() as place:
        place.environ["PYTHONPATH"] = f"{installed}:{installed}/supervisor"

        def type_command(*words: str) -> None:
            subprocess.run(
                [sys.executable, "-P", "-c", COMMAND, *words],
                env=place.environ,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                check=True,
            )

        type_command("cluster", "up", "-C", NAME, "--nodes", "3")
        cluster = Cluster.open(NAME, place.environ)
        live = LiveCluster(place.state, place.run, place.environ, cluster, place.up())
        assert {live.status(name).version for name in live.names} == {last.version}
        with writers_on(live) as writers:
            installed.unlink()
            installed.symlink_to(ROOT)
            type_command("cluster", "restart", "-C", NAME, "--rolling")
            history = writers.stop()
        assert Counter(write.outcome for write in history).keys() == {"ok"}
        statuses = live.converged()
        assert {status.version for status in statuses.values()} == {__version__}
        assert {status.level for status in statuses.values()} == {NEWEST.number}
        cluster.down()
        cluster.close()


@pytest.mark.thorough
def test_up_says_once_that_it_has_replaced_an_older_supervisor(tmp_path: Path) -> None:
    """The nodes run already, so nothing else in the output shows that this step did its work."""
    last = RELEASES[-1]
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
