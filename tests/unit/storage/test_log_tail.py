"""The newest entries of a log, read while it grows."""

import pytest

from tests.support.wal_logs import DIRECTORY, new_disk, open_log, put, start_term
from zraft.core.model import Entries
from zraft.storage.segment import segment_name
from zraft.storage.tail import READ_BYTES, LogTail

MOST = 100


def test_each_entry_is_read_once_over_all_segments() -> None:
    """Batches larger than what is read at once, and ends of segments, make no difference."""
    disk = new_disk()
    wal, _ = open_log(disk)
    start_term(wal, 1)
    tail = LogTail(DIRECTORY, files=disk)
    sizes = [1, 900, 2000, READ_BYTES + 5, 1, 3 * READ_BYTES, 10, 4000, 7]
    for index, size in enumerate(sizes, 1):
        put(wal, index, b"x" * size)
        assert tail.read_new(MOST) == [Entries(index, [1], [b"x" * size])]
        assert tail.read_new(MOST) == []
    assert len(disk.listdir(DIRECTORY)) > 3
    wal.close()


def test_only_the_newest_entries_of_a_long_log_are_unpacked() -> None:
    """It begins with the last two segments."""
    disk = new_disk()
    wal, _ = open_log(disk)
    start_term(wal, 1)
    for index in range(1, 31):
        put(wal, index, b"x" * 700)
    tail = LogTail(DIRECTORY, files=disk)
    assert [run.first_index for run in tail.read_new(3)] == [28, 29, 30]
    wal.close()


def test_a_segment_that_is_gone_ends_one_call_only() -> None:
    """The node has taken a snapshot, and the reader was slow."""
    disk = new_disk()
    wal, _ = open_log(disk)
    start_term(wal, 1)
    tail = LogTail(DIRECTORY, files=disk)
    assert tail.read_new(MOST) == []
    for index in range(1, 21):
        put(wal, index, b"x" * 700)
    disk.unlink(DIRECTORY / segment_name(1))
    with pytest.raises(FileNotFoundError):
        tail.read_new(MOST)
    assert tail.read_new(MOST)[-1].first_index == 20
    wal.close()
