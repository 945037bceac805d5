"""A command cleans up only what is its own, also if another one runs at the same time."""

import contextlib
import os
from types import SimpleNamespace

import pytest

from tests.support.data_directories import make_cluster
from zraft.cluster.connect.credentials import JoinCode
from zraft.cluster.lifecycle.up import UpOperation, UpSpec
from zraft.cluster.provision import rekey
from zraft.cluster.provision.join import JoinOperation, JoinSpec
from zraft.errors import ControlError, Unavailable
from zraft.topology.keys import new_key_pair
from zraft.transport.deadlines import Deadline


@pytest.fixture
def environ(tmp_path):
    return {"ZRAFT_HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}


def join(environ, meanwhile):
    """Run a join that makes its key, calls `meanwhile`, and finds the inviting host silent."""
    code = JoinCode("127.0.0.1", 21000, bytes(32), bytes(32))
    operation = JoinOperation(JoinSpec("t", code), environ, lambda _event: None)

    def become_member():
        operation._identity()
        meanwhile()
        raise Unavailable("it does not answer")

    operation._become_member = become_member
    with pytest.raises(Unavailable, match="does not answer"):
        operation.run()


def test_a_refused_join_leaves_nothing(tmp_path, environ):
    join(environ, lambda: None)
    assert os.listdir(tmp_path) == []


def test_a_refused_join_leaves_its_key_to_a_cluster_that_was_made_meanwhile(tmp_path, environ):
    join(environ, lambda: make_cluster(tmp_path))
    assert (tmp_path / "t/host.key").exists()


def test_a_refused_join_leaves_its_key_to_another_join(tmp_path, environ):
    other = JoinOperation(JoinSpec("t", None), environ, lambda _event: None)
    with contextlib.ExitStack() as under_way:
        join(environ, lambda: under_way.enter_context(other._undone_if_refused()))
        assert sorted(os.listdir(tmp_path / "t")) == ["host.key", "joining.json"]


def test_a_join_overwrites_no_cluster_that_was_made_meanwhile(tmp_path, environ):
    operation = JoinOperation(JoinSpec("t", JoinCode("", 0, bytes(32), bytes(32))), environ, print)
    make_cluster(tmp_path)
    with pytest.raises(ControlError, match="holds another cluster"):
        operation._write(None, "n2", "2" * 16, None, new_key_pair())


def test_the_loser_of_a_race_for_a_name_leaves_the_winners_link(tmp_path, environ):
    operation = UpOperation(UpSpec(name="t", directory=str(tmp_path / "ours")), environ, None)

    def lose():
        (tmp_path / "t").symlink_to(tmp_path / "theirs")  # whose supervisor has no lock yet
        raise ControlError("it is elsewhere")

    operation._start_local = lose
    with pytest.raises(ControlError, match="elsewhere"):
        operation.run()
    assert (tmp_path / "t").is_symlink()


@pytest.mark.parametrize("is_a_node", [False, True])
def test_a_rekey_deletes_only_its_own_files(tmp_path, monkeypatch, is_a_node):
    """`node add rekey` is allowed, and its directory is where the new key is staged."""
    aside = tmp_path / "rekey"
    rekey.stage(tmp_path, new_key_pair(), "ab" * 32)
    if is_a_node:
        (aside / "member.json").touch()
    monkeypatch.setattr(rekey, "change_keys", lambda *_: None)
    rekey._revoke_old(SimpleNamespace(directory=tmp_path), aside, Deadline(1000))
    left = [path.name for path in tmp_path.rglob("*")]
    assert left == (["rekey", "member.json"] if is_a_node else [])
