"""Clients and commands send nothing to sockets in a run directory that another user has taken."""

import os
import select
import socket
from pathlib import Path

import pytest

import zraft
from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import home
from zraft.topology.paths import ClusterFile, MemberRecord, render_cluster_file, socket_dir

pytestmark = pytest.mark.needs("root")

OTHER = 65534


@pytest.fixture
def place():
    """Has the stopped cluster "default", whose run directory is another user's."""
    with home() as place:
        directory = place.state / "default"
        directory.mkdir(parents=True)
        sockets = socket_dir(directory, place.environ)
        sockets.mkdir(parents=True)
        os.chown(sockets.parent, OTHER, -1)
        file = ClusterFile(
            format=1,
            name="default",
            cluster_id="01" * 8,
            transport="ipc",
            socket_dir=str(sockets),
            base_port=0,
            ephemeral=False,
            members=[MemberRecord(name="n1", member_id="02" * 8, new=False)],
        )
        (directory / "cluster.toml").write_text(render_cluster_file(file))
        yield place
        (directory / "cluster.toml").unlink()
        sockets.rmdir()


def is_contacted(place, name, act):
    path = Path(socket_dir(place.state / "default", place.environ), name)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        try:
            act(place.environ)
            return bool(select.select([listener], [], [], 0)[0])
        finally:
            path.unlink()


def put(environ):
    with zraft.Client(environ=environ, timeout=0.3) as client, pytest.raises(zraft.Unavailable):
        client.kv.put("password", "secret")


def status(environ):
    run_in_process(["cluster", "status", "--timeout", "300ms"], environ)


@pytest.mark.parametrize(("name", "act"), [("n1.client", put), ("n1.ctl", status)])
def test_their_sockets_are_not_contacted(place, name, act):
    assert not is_contacted(place, name, act)


def test_root_reaches_a_cluster_that_is_theirs(place):
    os.chown(place.state / "default" / "cluster.toml", OTHER, -1)
    assert is_contacted(place, "n1.client", put)


def test_the_error_says_why(place):
    done = run_in_process(["kv", "put", "password", "secret"], place.environ)
    assert done.returncode == 3
    assert b"Another user has taken the directory of its sockets" in done.stderr
