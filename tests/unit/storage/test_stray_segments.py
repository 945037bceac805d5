"""A segment that comes back after the log has gone on without it."""

import pytest

from tests.support.wal_logs import DIRECTORY, fill, grow, new_disk, open_log, recover, segment_path
from zraft.errors import CorruptLogError
from zraft.storage.inspection import inspect_log


@pytest.fixture
def disk():
    disk = new_disk()
    grow(disk, 30)
    first = disk.read(segment_path(1))
    wal, _ = open_log(disk)
    wal.compact(20)
    fill(wal)
    wal.close()
    assert segment_path(2).name not in disk.listdir(DIRECTORY)
    disk.put(segment_path(1), first)
    return disk


def test_it_is_ignored_and_deleted_only_after_the_start(disk):
    found = inspect_log(DIRECTORY, files=disk)
    wal, recovered = open_log(disk)
    assert (found.damage, found.entries) == (None, recovered.entries)
    assert (recovered.entries.first_index, recovered.entries.last_index) == (20, 30)
    assert segment_path(1).name in disk.listdir(DIRECTORY)
    fill(wal)
    wal.close()
    assert segment_path(1).name not in disk.listdir(DIRECTORY)
    assert recover(disk) == recovered


def test_a_gap_with_needed_entries_is_refused(disk):
    disk.unlink(DIRECTORY / sorted(disk.listdir(DIRECTORY))[1])
    assert "a missing segment" in inspect_log(DIRECTORY, files=disk).damage.what
    with pytest.raises(CorruptLogError, match="a missing segment"):
        recover(disk)
