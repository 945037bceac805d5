"""A start that is refused leaves nothing behind."""

import os
import shutil
import socket

import pytest

import zraft
from tests.cluster.supervised import NAME, home
from tests.support.data_directories import make_cluster
from tests.support.ports import own_address
from zraft.cluster.control import Cluster, UpSpec
from zraft.errors import ConfigError, ControlError, SupervisorError

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_the_losers_of_a_race_for_a_directory_leave_no_alias(monkeypatch):
    """Nor does the purge of an alias or of a linked copy disturb the winner."""
    with home() as place:
        data = place.base / "data"
        winner, late = (zraft.start(nodes=1, directory=data, environ=place.environ) for _ in "12")
        with winner:
            with pytest.raises(SupervisorError, match=f'"{winner.name}" runs already'):
                late.up()
            monkeypatch.setattr(
                "zraft.cluster.lifecycle.up.greet", lambda *_: None
            )  # it looked too early
            with pytest.raises(SupervisorError, match="runs already"):
                Cluster.up(UpSpec(name="loser", directory=str(data), owned=True), place.environ)
            assert os.listdir(place.state) == [winner.name]

            (place.state / NAME).symlink_to(data)
            assert place.cluster().down(purge=True).alias_of == winner.name
            shutil.copytree(data, place.state / NAME, copy_function=os.link)
            with pytest.raises(ControlError, match="shares files"):
                place.cluster().down(purge=True)
            assert winner.leader() == "n1"


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_a_refused_up_leaves_no_cluster(port):
    with home() as place, socket.create_server((own_address(1), port)):
        with pytest.raises(SupervisorError):
            place.up(host=own_address(1), port=port)
        assert os.listdir(place.state) == []

        with pytest.raises(ConfigError, match="too long"):
            Cluster.up(UpSpec(name=NAME), place.environ | {"XDG_RUNTIME_DIR": "/tmp/" + "x" * 99})
        assert os.listdir(place.state) == []

        existing = make_cluster(place.base / "elsewhere", run=place.run).place.directory
        with pytest.raises(ControlError, match="has 3 nodes"):
            place.up(5, directory=str(existing))
        assert os.listdir(place.state) == []
        assert (existing / "cluster.toml").exists()
