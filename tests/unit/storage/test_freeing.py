"""Large files are freed in pieces, but never at the cost of another name for the same bytes."""

import errno
import os
import stat

import pytest

from tests.support.wal_logs import CONFIGURATION, IDENTITY, put, start_term
from zraft.storage.files import FREE_BYTES, OsFiles
from zraft.storage.segment import segment_name
from zraft.storage.snapshots.files import SnapshotDirectory
from zraft.storage.state_directories import StateDirectories
from zraft.storage.wal import Wal

SIZE_BYTES = 3 * FREE_BYTES


class RecordingFiles(OsFiles):
    def __init__(self):
        self.sizes = []

    def truncate(self, fd, size_bytes):
        self.sizes.append(size_bytes)
        os.ftruncate(fd, size_bytes)


class UnprivilegedFiles(OsFiles):
    """Obeys a file's mode even if root runs the tests."""

    def open(self, path, flags, mode=0o600):
        if flags & os.O_WRONLY and path.exists() and not path.stat().st_mode & stat.S_IWUSR:
            raise OSError(errno.EACCES, "Permission denied")
        return super().open(path, flags, mode)


def make_large(path):
    path.touch()
    os.truncate(path, SIZE_BYTES)
    return path


def old_segment(directory, files):
    Wal.create(directory / "wal", IDENTITY, CONFIGURATION, files=files)
    wal = Wal(directory / "wal", IDENTITY, segment_bytes=4096, files=files)
    wal.load()
    start_term(wal, 1)
    for index in range(1, 5):
        put(wal, index, bytes(3000))

    def delete():
        wal.compact(4)
        wal.sync()
        while wal.free_piece():
            pass
        wal.close()

    return make_large(directory / "wal" / segment_name(1)), delete


def old_snapshot(directory, files):
    snapshots, path = SnapshotDirectory(directory, files), make_large(directory / "old.snap.tmp")

    def delete():
        while snapshots.free_piece(path):
            pass

    return path, delete


def old_state(directory, files):
    states = StateDirectories(directory, IDENTITY, files)
    return make_large(states.prepare("Notes") / "tables"), lambda: list(states.discard("Notes"))


def move_and_symlink(path, other):
    path.symlink_to(path.rename(other))


pytestmark = pytest.mark.parametrize("make", [old_segment, old_snapshot, old_state])


def test_a_file_with_one_name_is_freed_in_pieces(tmp_path, make):
    files = RecordingFiles()
    path, delete = make(tmp_path, files)
    delete()
    assert files.sizes == [2 * FREE_BYTES, FREE_BYTES]
    assert not os.path.lexists(path)


@pytest.mark.parametrize("mode", [0o600, 0o400], ids=["writable", "read-only"])
@pytest.mark.parametrize("link", [os.link, move_and_symlink])
def test_a_file_with_another_name_stays_whole(tmp_path, make, link, mode):
    path, delete = make(tmp_path, UnprivilegedFiles())
    path.chmod(mode)
    link(path, tmp_path / "kept")
    delete()
    assert (tmp_path / "kept").stat().st_size == SIZE_BYTES
    assert not os.path.lexists(path)
