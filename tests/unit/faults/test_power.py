"""A power cut on real files: what was synced stays, and the rest is lost in every allowed way."""

import os
import random
from itertools import count
from pathlib import Path

import pytest

from zraft.faults import power
from zraft.faults.power import SECTOR_BYTES, TrackedFiles
from zraft.storage.files import OS_FILES, OsFiles, replace_file, sync_directory, write_new_file

SEEDS = 100
A, B, C, ZEROS = (bytes([byte]) * SECTOR_BYTES for byte in b"abc\0")


@pytest.fixture(autouse=True)
def quick_syncs(monkeypatch):
    monkeypatch.setattr(power, "SYNC_MS", 0)


class NeverWaiting(OsFiles):
    """The real files without the real syncs, which only take time here."""

    fsync = fdatasync = staticmethod(lambda fd: None)


def tree(directory):
    return frozenset(
        (str(path.relative_to(directory)), None if path.is_dir() else path.read_bytes())
        for path in directory.rglob("*")
    )


@pytest.fixture
def outcomes(tmp_path):
    """Return a function that runs `work` on a file with A A, cuts, and returns all outcomes."""
    numbers = count()

    def run(work, seeds=range(SEEDS)):
        found = {}
        for seed in seeds:
            directory = tmp_path / str(next(numbers))
            directory.mkdir()
            (directory / "f").write_bytes(A + A)
            files = TrackedFiles(NeverWaiting())
            fd = files.open(directory / "f", os.O_WRONLY)
            work(files, fd, directory)
            files.close(fd)
            loss = files.cut_power(random.Random(seed))
            files.stop_tracking()
            found[tree(directory)] = loss
        return found

    return run


def contents(found):
    return {dict(files)["f"]: loss for files, loss in found.items()}


def test_one_write_is_lost_kept_or_torn_at_sectors_and_the_loss_is_counted(outcomes):
    found = contents(outcomes(lambda files, fd, _: files.pwrite(fd, B + C, 0)))
    lost = {content: loss.lost_bytes for content, loss in found.items()}
    assert lost == {A + A: 1024, B + A: 512, A + C: 512, B + C: 0}
    assert {loss.unsynced_bytes for loss in found.values()} == {1024}


def test_a_later_append_can_survive_an_earlier_one(outcomes):
    def append_twice(files, fd, _):
        files.pwrite(fd, B, 1024)
        files.pwrite(fd, b"c", 1536)

    tails = {content.removeprefix(A + A) for content in contents(outcomes(append_twice))}
    assert tails == {b"", B, B + b"c", ZEROS + b"c"}


def test_what_was_synced_stays_also_in_a_sector_that_is_written_again(outcomes):
    def work(files, fd, _):
        files.pwrite(fd, b"synced", 0)
        files.fdatasync(fd)
        files.pwrite(fd, b"later", 6)

    assert {content[:11] for content in contents(outcomes(work))} == {
        b"syncedaaaaa",
        b"syncedlater",
    }


def test_a_truncation_can_be_lost(outcomes):
    found = contents(outcomes(lambda files, fd, _: files.truncate(fd, SECTOR_BYTES)))
    assert found.keys() == {A, A + A}


def test_a_synced_file_is_gone_if_its_name_was_not_synced(outcomes):
    found = outcomes(lambda files, _, directory: write_new_file(files, directory / "new", B))
    assert {dict(files).get("new"): loss.lost_names for files, loss in found.items()} == {
        B: 0,
        None: 1,
    }


def test_a_rename_without_syncs_can_leave_the_old_file_or_an_empty_one(outcomes):
    def replace_carelessly(files, _, directory):
        fd = files.open(directory / "tmp", os.O_WRONLY | os.O_CREAT)
        files.pwrite(fd, B, 0)
        files.close(fd)
        files.rename(directory / "tmp", directory / "f")

    assert contents(outcomes(replace_carelessly)).keys() == {A + A, B, b""}


def test_a_careful_replacement_loses_nothing(outcomes):
    found = outcomes(lambda files, _, directory: replace_file(files, directory / "f", B))
    assert [(files, loss.unsynced_names) for files, loss in found.items()] == [({("f", B)}, 0)]


def test_a_deleted_file_comes_back_and_a_new_directory_goes_with_its_files(outcomes):
    def work(files, _, directory):
        files.unlink(directory / "f")
        files.mkdir(directory / "d")
        write_new_file(files, directory / "d" / "g", B)
        sync_directory(files, directory / "d")

    assert outcomes(work).keys() == {
        frozenset({("f", A + A)}),
        frozenset(),
        frozenset({("d", None), ("d/g", B)}),
    }


def test_a_seed_repeats_the_loss(outcomes):
    assert len(outcomes(lambda files, fd, _: files.pwrite(fd, B * 40, 0), [1, 1, 1])) == 1


def test_nothing_is_kept_of_a_file_that_is_durably_deleted(tmp_path):
    """The log frees each old segment in pieces, and never syncs that."""
    (tmp_path / "f").write_bytes(A * 8)
    files = TrackedFiles(OS_FILES)
    fd = files.open(tmp_path / "f", os.O_WRONLY)
    descriptors = len([*Path("/dev/fd").iterdir()])
    files.pwrite(fd, B, 0)
    files.unlink(tmp_path / "f")
    sync_directory(files.files, tmp_path)
    files.truncate(fd, 0)
    assert len([*Path("/dev/fd").iterdir()]) == descriptors
    files.close(fd)


def test_a_cut_waits_until_a_change_is_recorded(tmp_path):
    """The cut comes from a signal handler, which may run right after the system call."""
    losses = []

    class Interrupted(OsFiles):
        def unlink(self, path):
            path.unlink()
            files.between_changes(lambda: losses.append(files.cut_power(random.Random(1))))

    (tmp_path / "f").write_bytes(A)
    files = TrackedFiles(Interrupted())
    files.unlink(tmp_path / "f")
    files.stop_tracking()
    assert [loss.lost_names for loss in losses] == [1]
    assert (tmp_path / "f").read_bytes() == A
