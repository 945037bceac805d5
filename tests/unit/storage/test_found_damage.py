"""The log remembers a segment in which a read has found damage, until it deletes that segment."""

import errno
import os
import shutil
from contextlib import closing, contextmanager

import pytest

from tests.support.wal_logs import (
    CONFIGURATION,
    DIRECTORY,
    IDENTITY,
    PAYLOAD,
    fill,
    new_disk,
    open_log,
    put,
)
from zraft.core.model import HardState
from zraft.errors import CorruptLogError, StorageError
from zraft.faults.files import FilesLayer
from zraft.storage.files import OS_FILES, is_gone
from zraft.storage.wal import Wal
from zraft.testing.planted_bugs.catalog import planted

FIRST = DIRECTORY / "00000001.wal"


def long_log():
    disk = new_disk()
    wal, _ = open_log(disk)
    wal.save(HardState(1, 0), None)
    for index in range(1, 13):
        put(wal, index, PAYLOAD)
    return disk, wal


def read_a_flipped_bit():
    disk, wal = long_log()
    data = bytearray(disk.read(FIRST))
    data[data.index(PAYLOAD[:64])] ^= 4
    disk.put(FIRST, bytes(data))
    assert wal.damaged_segment() is None
    with pytest.raises(CorruptLogError):
        wal.read_entries(1, 1)
    return wal


def test_damage_is_reported_for_as_long_as_a_start_would_read_it():
    wal = read_a_flipped_bit()
    wal.compact(2)
    assert not wal.free_piece()
    assert wal.damaged_segment() == FIRST
    wal.compact(13)
    assert wal.free_piece()
    assert wal.damaged_segment() is None


def test_the_planted_bug_hides_it():
    with planted("found-damage-only-logged"):
        assert read_a_flipped_bit().damaged_segment() is None


@pytest.mark.parametrize(("number", "damaged"), [(errno.EIO, FIRST), (errno.EMFILE, None)])
def test_only_an_error_of_the_disk_counts_as_damage(monkeypatch, number, damaged):
    disk, wal = long_log()

    def fail(*_arguments):
        raise OSError(number, "failed")

    monkeypatch.setattr(disk, "pread", fail)
    with pytest.raises(StorageError):
        wal.read_entries(1, 1)
    assert wal.damaged_segment() == damaged


def add_a_batch(wal):
    put(wal, 2, PAYLOAD)


def rotate_twice(wal):
    for index in range(2, 5):
        put(wal, index, PAYLOAD * 50)
    assert wal.end.segment == 3


@pytest.mark.parametrize("write", [fill, add_a_batch, rotate_twice])
def test_a_later_write_does_not_hide_that_the_open_segment_was_emptied(tmp_path, write):
    directory = tmp_path / "wal"
    segment = directory / FIRST.name
    with real_log(directory) as wal:
        wal.check_segments(lambda path: path)
        assert wal.damaged_segment() is None
        used_bytes = wal.end.offset
        os.truncate(segment, 0)
        write(wal)
        assert segment.stat().st_size >= used_bytes
        wal.check_segments(lambda path: path)
        assert wal.damaged_segment() == segment


@contextmanager
def real_log(directory, files=OS_FILES):
    Wal.create(directory, IDENTITY, CONFIGURATION)
    with closing(Wal(directory, IDENTITY, segment_bytes=1 << 16, files=files)) as wal:
        wal.load()
        wal.save(HardState(1, 0), None)
        put(wal, 1, PAYLOAD)
        yield wal


@pytest.mark.parametrize("is_filled", [False, True])
@pytest.mark.parametrize("write", [fill, add_a_batch, rotate_twice])
def test_a_later_write_does_not_hide_that_the_open_segment_was_cut(tmp_path, write, is_filled):
    with real_log(tmp_path / "wal") as wal:
        if is_filled:
            fill(wal)
        os.truncate(segment := tmp_path / "wal" / FIRST.name, wal.end.offset - 8)
        write(wal)
        wal.check_segments(lambda path: path)
        assert wal.damaged_segment() == segment


def test_the_log_goes_on_after_its_directory_is_deleted_and_opens_only_once_compacted(tmp_path):
    directory = tmp_path / "wal"
    with real_log(directory) as wal:
        fill(wal)
        for _ in range(2):  # the second time, the open segment has no record yet
            shutil.rmtree(directory)
            wal.leave_lost_segment(is_gone)
        put(wal, 2, b"later")
        assert wal.lost_through(is_gone) == 1
        shutil.copytree(directory, tmp_path / "crashed")
        wal.compact(2)
        fill(wal)
        assert wal.lost_segment() is None
    with closing(Wal(tmp_path / "crashed", IDENTITY)) as wal, pytest.raises(CorruptLogError):
        wal.load()
    with closing(Wal(directory, IDENTITY)) as wal:
        recovered = wal.load()
    assert (recovered.hard_state.term, recovered.entries.payloads) == (1, [b"later"])


class SmallDisk(FilesLayer):
    """Lets a file grow only while there is room."""

    room_bytes = 1 << 30

    def pwrite(self, fd, data, offset):
        growth = max(0, offset + len(data) - self.below.size(fd))
        if growth > self.room_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.room_bytes -= growth
        return self.below.pwrite(fd, data, offset)


@pytest.mark.parametrize("room_bytes", [0, 8192])
@pytest.mark.parametrize("lose", [os.unlink, lambda segment: os.truncate(segment, 0)])
def test_on_a_full_disk_the_log_leaves_a_lost_segment_only_once_there_is_room(
    tmp_path, lose, room_bytes
):
    directory, disk = tmp_path / "wal", SmallDisk(OS_FILES)
    with real_log(directory, disk.files) as wal:
        fill(wal)
        lose(directory / FIRST.name)
        disk.room_bytes = room_bytes
        wal.check_segments(lambda path: path)
        wal.leave_lost_segment(is_gone)
        assert wal.end.segment == 1
        assert not (directory / "next.tmp").exists()
        disk.room_bytes = 1 << 30
        wal.leave_lost_segment(is_gone)
        put(wal, 2, b"later")
        wal.compact(wal.lost_through(is_gone) + 1)
        fill(wal)
    with closing(Wal(directory, IDENTITY)) as wal:
        assert wal.load().entries.payloads == [b"later"]
