"""Which cluster ZRAFT_ACCESS_FILE selects, and where its cache is."""

import os
from pathlib import Path

import pytest

import zraft
from zraft.cluster.connect.named_file import _largest_group
from zraft.errors import ConfigError, ForeignDataError, NotRunning
from zraft.protocol.node import KnownReply
from zraft.topology.addresses import KnownMember, KnownMembers
from zraft.topology.paths import ACCESS_FILE_CLUSTER, cluster_dir


@pytest.fixture
def environ(tmp_path):
    return {
        "ZRAFT_ACCESS_FILE": str(tmp_path / "app.zraft"),
        "ZRAFT_HOME": str(tmp_path / "home"),
        "XDG_RUNTIME_DIR": str(tmp_path),
    }


def test_a_name_wins_over_the_file(environ):
    with pytest.raises(NotRunning, match="default"):
        zraft.Client("default", environ=environ)
    with pytest.raises(NotRunning, match="other"):
        zraft.Client(environ=environ | {"ZRAFT_CLUSTER": "other"})


@pytest.mark.parametrize(
    ("make", "error"),
    [
        (str, ConfigError),
        (os.mkdir, ConfigError),
        (os.mkfifo, ConfigError),
        (Path.touch, ForeignDataError),
    ],
)
def test_what_is_no_access_file_is_refused(environ, make, error):
    make(Path(environ["ZRAFT_ACCESS_FILE"]))
    with pytest.raises(error, match=r"app\.zraft"):
        zraft.Client(environ=environ)


def test_a_secret_in_the_variable_stays_out_of_the_error(environ):
    with pytest.raises(ConfigError, match="instead of its path") as raised:
        zraft.Client(environ=environ | {"ZRAFT_ACCESS_FILE": 'secret = "5ec2e7"\n' * 50})
    assert "5ec2e7" not in str(raised.value)


def test_another_file_at_the_same_path_has_another_cache(environ):
    before = cluster_dir(ACCESS_FILE_CLUSTER, environ)
    Path(environ["ZRAFT_ACCESS_FILE"]).write_text("other")
    assert cluster_dir(ACCESS_FILE_CLUSTER, environ) != before


def test_under_a_read_only_root_the_cache_is_in_shared_memory(environ, monkeypatch):
    monkeypatch.setattr(os, "access", lambda path, _mode: path == Path("/dev/shm"))
    assert cluster_dir(ACCESS_FILE_CLUSTER, environ).is_relative_to("/dev/shm")


def test_one_host_from_before_a_restore_is_outvoted():
    members = [KnownMember("n1", "1" * 16, "127.0.0.1:1/0", "")]
    old = KnownMembers(cluster_id="old", index=900, members=members)
    new = KnownMembers(cluster_id="new", index=5, members=members)
    answers = {"a": KnownReply(known=old), "b": KnownReply(known=new), "c": KnownReply(known=new)}
    assert _largest_group(answers) == [new, new]
