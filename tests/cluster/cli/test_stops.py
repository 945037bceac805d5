"""An operator can stop nodes whatever state their settings are in."""

import pytest

from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import NAME, home

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_nodes_are_paused_stopped_and_killed_in_spite_of_an_unknown_setting():
    with home() as place:

        def zraft(line):
            done = run_in_process(line.split(), place.environ | {"ZRAFT_CLUSTER": NAME})
            assert done.returncode == 0, done.stderr
            return done.stdout.decode()

        place.environ["ZRAFT_TIMING_HEARTBEAT_MS"] = "60"
        zraft("cluster up -n 2 --timeout 60s")
        file = place.directory / "cluster.toml"
        file.write_text(file.read_text().replace("heartbeat_ms", "of_a_later_release"))
        assert "of_a_later_release" in file.read_text()
        assert zraft("node pause n1").startswith("paused n1")
        assert zraft("node resume n1").startswith("resumed n1")
        assert zraft("node stop n1").startswith("stopped n1")
        assert zraft("node kill n2").startswith("killed n2")
        zraft("cluster down")
