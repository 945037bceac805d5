"""A scratch directory has one owner, and the next command removes an abandoned one."""

import os
import shutil

import pytest

from zraft.cluster.backup.scratch import scratch_path
from zraft.errors import StorageError
from zraft.storage.files import FREE_BYTES, OS_FILES
from zraft.storage.scratch import PREFIX, Scratch, remove_abandoned
from zraft.storage.snapshots.files import SnapshotDirectory, kept_whole


def test_a_second_owner_waits_and_finds_it_empty(tmp_path):
    path, found = tmp_path / ".import-a", []
    first = Scratch(path)
    (path / "rows").touch()

    def on_wait():
        found.append((path / "rows").exists())
        first.close()

    with Scratch(path, on_wait):
        found.append((path / "rows").exists())
    assert found == [True, False]
    assert os.listdir(tmp_path) == []


def test_only_what_is_ours_and_unlocked_is_removed(tmp_path):
    users = {".import-cache", ".import-a-notes", f"{PREFIX}notes"}
    for name in (*users, ".import-a", f".import-a-{'0' * 16}"):
        (tmp_path / name / "inner").mkdir(parents=True)
    with Scratch.within(tmp_path) as used:
        (used / "rows").touch()
        for name in (".import-b", PREFIX + "1" * 16):  # as a killed command leaves them
            shutil.copytree(used, tmp_path / name)
        remove_abandoned(tmp_path, "a")
        assert {*os.listdir(tmp_path)} == {*users, used.name}
        assert (used / "rows").exists()


def test_a_link_is_not_followed(tmp_path):
    (tmp_path / "kept/inner").mkdir(parents=True)
    (tmp_path / ".import-a").symlink_to("kept")
    remove_abandoned(tmp_path, "a")
    with pytest.raises(StorageError, match="not a directory of yours"):
        Scratch(tmp_path / ".import-a")
    assert os.listdir(tmp_path / "kept") == ["inner"]


def test_clusters_of_one_name_in_sibling_directories_share_none(tmp_path):
    one, other = (scratch_path(tmp_path / "default", str(tmp_path / name)) for name in "ab")
    assert one != other


def test_a_snapshot_that_a_backup_reads_is_not_freed_in_pieces(tmp_path):
    path, directory = tmp_path / "old.snap", SnapshotDirectory(tmp_path, OS_FILES)
    with path.open("w+b") as file:
        file.truncate(3 * FREE_BYTES)
        assert directory.free_piece(path)
        with kept_whole(path):
            assert not directory.free_piece(path)
        assert (file.seek(0, os.SEEK_END), path.exists()) == (2 * FREE_BYTES, False)
