"""A purge deletes the cluster that it names, and nothing of another one."""

import contextlib
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from tests.support.data_directories import make_cluster
from zraft.cluster.connect.supervisors.record import recorded_owner
from zraft.cluster.control import Cluster
from zraft.cluster.lifecycle.aliases import original_of, owner_of
from zraft.cluster.provision.rekey_files import stage
from zraft.errors import ControlError
from zraft.lab import real_world
from zraft.lab.world import Setup
from zraft.protocol.supervisor import DropMember
from zraft.topology.keys import new_key_pair
from zraft.topology.paths import FormerMember, MemberRecord
from zraft.transport.control import ControlSockets
from zraft_supervisor.creation import with_keys, write_cluster_file
from zraft_supervisor.layout import make_cluster_dirs, remove_data, write_lock_file
from zraft_supervisor.listener import doubt_about, forget_move
from zraft_supervisor.members import archive_former, with_dropped

KEY = "ab" * 32


def contents(directory: Path) -> dict[Path, bytes]:
    found = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    assert found
    return found


def purge(link: Path):
    with contextlib.closing(Cluster.open(link.name, {"ZRAFT_HOME": str(link.parent)})) as cluster:
        return cluster.down(purge=True)


@pytest.mark.parametrize(
    ("entry", "started", "advice"),
    [
        ("state/kv-1", [], "it: zraft -C t cluster down --purge"),
        ("other/kv-1", ["owner"], "/state zraft -C t cluster down --purge"),
        ("other/t", ["owner"], "/state zraft -C t cluster down --purge"),
        ("other/t", ["owner", "alias"], "/state zraft -C t cluster down --purge"),
        # Releases before 0.6.0 recorded no owner, and a start under the alias makes it none.
        ("other/kv-1", [], "zraft -C t cluster up --dir /"),
        ("other/kv-1", ["alias", "alias"], "zraft -C t cluster up --dir /"),
    ],
)
def test_of_an_alias_only_the_name_is_removed(tmp_path, entry, started, advice):
    made = make_cluster(tmp_path / "state")
    alias = make_cluster_dirs(tmp_path / entry, data=made.place.directory, ephemeral=False)
    for who in started:
        write_lock_file(alias if who == "alias" else made.place, made.file, "", "")
    before = contents(made.place.directory)
    result = purge(alias.link)
    assert (result.alias_of, result.purged) == ("t", False)
    assert advice in result.warnings[0]
    assert not os.path.lexists(alias.link)
    assert contents(made.place.directory) == before


def test_a_directory_that_is_listed_under_another_name_is_not_removed(tmp_path):
    made = make_cluster(tmp_path)
    made.place.link.symlink_to(made.place.directory.rename(tmp_path / "data"))
    with pytest.raises(ControlError, match='holds the data of cluster "t"'):
        purge(tmp_path / "data")


def test_of_two_links_with_the_clusters_name_the_one_that_ran_it_last_owns_it(tmp_path):
    made = make_cluster(tmp_path / "state")
    data = made.place.directory.rename(tmp_path / "data")
    a, b = (make_cluster_dirs(tmp_path / home / "t", data=data, ephemeral=False) for home in "ab")
    assert owner_of(a.link, made.file) == a.link, "as any release leaves a cluster with --dir"
    for dirs in (a, b):
        write_lock_file(dirs, made.file, "", "")
        assert owner_of(a.link, made.file) == owner_of(b.link, made.file) == dirs.link
    (tmp_path / "same").symlink_to(b.link.parent)
    assert owner_of(tmp_path / "same/t", made.file) == tmp_path / "same/t"


@pytest.mark.parametrize("has_record", [True, False])
def test_a_moved_cluster_belongs_to_the_first_name_that_uses_it(tmp_path, has_record):
    made = make_cluster(tmp_path / "state")
    if has_record:
        write_lock_file(made.place, made.file, "", "")
        assert recorded_owner(made.place.directory) == made.place.link
    moved = made.place.directory.rename(tmp_path / "moved")
    for name in ("first", "second"):
        dirs = make_cluster_dirs(tmp_path / "state" / name, data=moved, ephemeral=False)
        write_lock_file(dirs, made.file, "", "")
        assert owner_of(dirs.link, made.file).name == "first"


def test_a_purge_takes_aliases_and_unfinished_commands_along(tmp_path):
    made = make_cluster(tmp_path)
    (tmp_path / "alias").symlink_to(made.place.directory)
    stage(made.place.directory, new_key_pair(), KEY)
    (made.place.directory / "rekey/host.key.tmp").touch()
    for name in ("joining.json", ".replacing.n1", "n1/member.json"):
        (made.place.directory / name).write_text("damaged")
    assert remove_data(made.place, msgspec.structs.replace(made.file, key=KEY)) == []
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("inside", ["n1", "n1/wal", "supervisor"])
def test_a_nested_cluster_stays(tmp_path, inside):
    outer = make_cluster(tmp_path)
    inner = make_cluster(outer.place.directory / inside, "inner").place.directory
    before = contents(inner)
    assert remove_data(outer.place, outer.file) == [inner]
    assert contents(tmp_path) == before


def test_a_nested_cluster_stays_when_a_node_is_purged(tmp_path):
    outer = make_cluster(tmp_path)
    make_cluster(outer.place.directory / "n1", "inner")
    request = DropMember(name="n1", member_id=outer.file.members[0].member_id)
    left = archive_former(outer.place, with_dropped(outer.file, request), str, purge=True)
    assert os.listdir(outer.place.directory / left.former[0].data) == ["inner"]


def test_a_copied_cluster_file_deletes_no_members_of_the_cluster_that_was_there(tmp_path):
    ours, theirs = make_cluster(tmp_path, "a"), make_cluster(tmp_path, "b")
    before = contents(theirs.place.directory / "n1")
    shutil.copy(ours.place.directory / "cluster.toml", theirs.place.directory)
    assert [path.name for path in remove_data(theirs.place, ours.file)] == ["n1", "n2", "n3"]
    assert contents(theirs.place.directory / "n1") == before


def test_neither_links_nor_paths_in_the_cluster_file_lead_outside(tmp_path):
    ours, theirs = make_cluster(tmp_path, "a"), make_cluster(tmp_path, "b").place.directory
    before = contents(theirs)
    shutil.rmtree(ours.place.directory / "n1")
    (ours.place.directory / "n1").symlink_to(theirs / "n1")
    paths = ("../b/n2/wal", str(theirs / "n3/wal"), "..")
    former = [FormerMember("n9", "9" * 16, True, 8, "removed", path, True, 0) for path in paths]
    kept = remove_data(ours.place, msgspec.structs.replace(ours.file, former=former))
    assert kept == [theirs / "n1"]
    assert contents(tmp_path) == before


def test_a_copy_of_a_stopped_host_is_recognised(tmp_path):
    made = make_cluster(tmp_path)
    file = msgspec.structs.replace(made.file, key=KEY)
    write_cluster_file(made.place.directory, file)
    copy = shutil.copytree(made.place.directory, tmp_path / "copy")
    with ControlSockets() as sockets:
        assert original_of(sockets, copy, file) == str(made.place.directory)
        assert original_of(sockets, made.place.link, file) == ""


def test_a_supervisor_without_a_cluster_keeps_an_unfinished_join(tmp_path):
    dirs = make_cluster_dirs(tmp_path / "t", data=None, ephemeral=False)
    for name in ("host.key", "joining.json"):
        (dirs.directory / name).touch()
    remove_data(dirs, None)
    assert sorted(os.listdir(dirs.directory)) == ["host.key", "joining.json"]


def test_what_an_interrupted_write_of_known_json_left_is_purged_too(tmp_path):
    made = make_cluster(tmp_path)
    for name in ("known.json.tmp", "known.json.n1.tmp", "known.json.0a1b2c3d.tmp", "notes.tmp"):
        (made.place.directory / name).touch()
    remove_data(made.place, made.file)
    assert os.listdir(made.place.directory) == ["notes.tmp"]


def test_a_supervisor_that_finds_members_without_a_cluster_file_keeps_their_key(tmp_path):
    made = make_cluster(tmp_path / "elsewhere").place.directory
    dirs = make_cluster_dirs(tmp_path / "state/t", data=made, ephemeral=False)
    (made / "host.key").touch()
    (made / "cluster.toml").unlink()
    before = contents(made)
    remove_data(dirs, None)
    assert contents(dirs.link) == {dirs.link / p.relative_to(made): b for p, b in before.items()}


def test_files_of_the_user_with_similar_names_stay(tmp_path):
    made = make_cluster(tmp_path)
    (made.place.directory / "replacing.txt").touch()
    remove_data(made.place, made.file)
    assert os.listdir(made.place.directory) == ["replacing.txt"]


@pytest.mark.parametrize("key", ["", KEY], ids=["ipc", "tcp"])
def test_directories_of_the_user_with_names_that_zraft_uses_stay(tmp_path, key):
    made = make_cluster(tmp_path)
    names = ("rekey/notes", "rekey/old", "rekey/host.key", ".replacing.n1/notes", "photos/1")
    theirs = {made.place.directory / name: b"mine" for name in names}
    for path, content in theirs.items():
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)
    with pytest.raises(ControlError, match="old is in the way"):
        stage(made.place.directory, new_key_pair(), KEY)
    members = [*made.file.members, MemberRecord("photos", "9" * 16)]  # a `node add` that failed
    file = msgspec.structs.replace(made.file, key=key, members=members)
    assert remove_data(made.place, file) == [made.place.directory / "photos"]
    assert contents(tmp_path) == theirs


def test_the_purge_of_a_node_spares_a_directory_that_was_in_its_way(tmp_path):
    made = make_cluster(tmp_path)
    shutil.rmtree(made.place.directory / "n1")
    (made.place.directory / "n1/notes").mkdir(parents=True)
    request = DropMember(name="n1", member_id=made.file.members[0].member_id)
    left = archive_former(made.place, with_dropped(made.file, request), str, purge=True)
    assert os.listdir(made.place.directory / left.former[0].data) == ["notes"]


def test_a_lesson_that_cannot_start_spares_the_cluster_that_has_its_name(tmp_path, monkeypatch):
    name = f"lab-{os.getpid()}"
    made = make_cluster(tmp_path, name)
    monkeypatch.setattr(Cluster, "down", lambda *_, **__: pytest.fail("it was purged"))
    with pytest.raises(ControlError, match="keeps its data"):
        real_world.RealWorld(Setup(nodes=3), environ={"ZRAFT_HOME": str(made.place.link.parent)})


def test_a_host_is_in_doubt_if_it_is_not_reached_or_has_a_new_address(tmp_path):
    made = make_cluster(tmp_path)
    directory, reached = made.place.directory, SimpleNamespace(endpoint="x", is_unconfirmed=False)
    file = with_keys(made.place, made.file, "127.0.0.2", 20_000)
    assert doubt_about(directory, reached) == ""
    for endpoint, is_unconfirmed in (("", False), ("x", True)):
        listener = SimpleNamespace(endpoint=endpoint, is_unconfirmed=is_unconfirmed)
        assert "not reached" in doubt_about(directory, listener)
    with_keys(made.place, file, "127.0.0.3", 20_000)
    assert "has changed" in doubt_about(directory, reached)
    forget_move(directory)
    assert doubt_about(directory, reached) == ""
