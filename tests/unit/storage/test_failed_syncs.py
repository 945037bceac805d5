"""A sync that failed is never taken for a good one, not even by the next process.

Linux reports a failed write-back once. The pages stay readable, count as clean, and the next sync
succeeds without writing them.
"""

import errno
from random import Random

import pytest

from tests.support.snapshot_files import (
    SNAPSHOTS,
    meta_at,
    new_snapshot_disk,
    open_store,
    take,
    write_all,
)
from tests.support.wal_logs import (
    CONFIGURATION,
    DIRECTORY,
    IDENTITY,
    LOSE_ALL,
    new_disk,
    open_log,
    put,
    segment_path,
    start_term,
)
from zraft.errors import StorageError
from zraft.storage.directory import NamedMember, create_member
from zraft.storage.wal import Wal
from zraft.testing.sim.env.disk import SimulatedDisk, Stopped


class ForgetfulDisk(SimulatedDisk):
    """A sync makes durable only what changed since the last one, even if that one failed."""

    def __init__(self):
        super().__init__()
        self.syncs_until_failure = None

    def fsync(self, fd):
        _, node = self._fds[fd]
        fails = self.syncs_until_failure == 0
        if self.syncs_until_failure is not None:
            self.syncs_until_failure -= 1
        if hasattr(node, "changes"):  # a directory
            for names in [] if fails else node.changes:
                merged = node.durable | names
                node.durable = {name: one for name, one in merged.items() if one is not None}
            node.changes.clear()
        elif fails:
            node.changed = None
        else:
            node.durable.extend(bytes(max(0, len(node.seen) - len(node.durable))))
            node.sync()
        if fails:
            raise OSError(errno.EIO, "Input/output error")


def disk_with_log():
    disk = ForgetfulDisk()
    disk.mkdir(DIRECTORY.parent)
    Wal.create(DIRECTORY, IDENTITY, CONFIGURATION, files=disk)
    disk.sync_everything()
    return disk


@pytest.mark.parametrize("syncs", range(14))
def test_what_a_restart_calls_durable_survives_a_power_cut(syncs):
    """Each sync fails once: those of batches, seals, segment headers and the directory."""
    disk = disk_with_log()
    wal, _ = open_log(disk, segment_bytes=4096)
    disk.syncs_until_failure = syncs
    with pytest.raises(StorageError):
        write_until_refused(wal)
    disk.kill()

    wal, recovered = open_log(disk, segment_bytes=4096)
    start_term(wal, 2)
    put(wal, recovered.entries.last_index + 1, b"acknowledged", term=2)
    disk.cut_power(LOSE_ALL)

    _, after = open_log(disk, segment_bytes=4096)
    assert after.entries.payloads == [*recovered.entries.payloads, b"acknowledged"]


@pytest.mark.parametrize("seed", range(10))
def test_a_power_cut_while_a_start_rewrites_the_last_batch_loses_nothing(seed):
    disk, payloads = new_disk(), [b"first", b"acknowledged" * 200]
    wal, _ = open_log(disk, segment_bytes=8192)
    start_term(wal, 1)
    put(wal, 1, payloads[0])
    put(wal, 2, payloads[1])
    disk.kill()

    def stop_before_sync(step, _path):
        if step == "sync":
            raise Stopped

    disk.on_step, before = stop_before_sync, disk.on_step
    with pytest.raises(Stopped):
        open_log(disk)
    disk.on_step = before
    disk.cut_power(Random(seed))
    assert open_log(disk)[1].entries.payloads == payloads


def write_until_refused(wal):
    start_term(wal, 1)
    for index in range(1, 20):
        put(wal, index, b"%d" % index * 700)


def test_a_repair_whose_sync_failed_is_done_again():
    disk = disk_with_log()
    wal, _ = open_log(disk)
    start_term(wal, 1)
    put(wal, 1, b"x" * 700)
    disk.kill()
    path = segment_path(1)
    disk.put(path, disk.read(path).rstrip(b"\0")[:-1] + b"\0")  # torn
    disk.syncs_until_failure = 0
    with pytest.raises(StorageError):
        open_log(disk)
    open_log(disk)
    repaired = disk.read(path)
    disk.cut_power(LOSE_ALL)
    assert disk.read(path) == repaired


@pytest.mark.parametrize("syncs", [0, 1], ids=["file", "directory"])
def test_a_snapshot_whose_sync_failed_does_not_replace_the_one_before(syncs):
    disk = ForgetfulDisk()
    disk.mkdir(SNAPSHOTS.parent)
    disk.mkdir(SNAPSHOTS)
    disk.sync_everything()
    store = open_store(disk)
    first = take(store, meta_at(10))
    writer = store.begin(meta_at(20))
    write_all(writer)
    disk.syncs_until_failure = syncs
    with pytest.raises(StorageError):
        writer.finish()
    disk.kill()
    assert open_store(disk).load() == first
    disk.cut_power(LOSE_ALL)
    assert open_store(disk).load() == first


def test_a_snapshot_cannot_be_finished_after_a_failed_sync():
    disk = new_snapshot_disk()
    writer = open_store(disk).begin(meta_at(20))
    write_all(writer)
    failures = [OSError(errno.EIO, "Input/output error")]

    def fail_once(step, _path):
        if step == "sync" and failures:
            raise failures.pop()

    disk.on_step = fail_once
    for _ in range(2):
        with pytest.raises(StorageError, match="cannot sync"):
            writer.finish()


@pytest.mark.parametrize("syncs", range(5))
def test_a_member_that_is_created_again_after_a_failed_sync_is_durable(syncs):
    disk, parent = ForgetfulDisk(), DIRECTORY.parent
    disk.mkdir(parent)
    disk.sync_everything()
    who = {"member_id": 7, "cluster": "c", "cluster_id": 1, "members": [NamedMember("n1", 7)]}
    disk.syncs_until_failure = syncs
    with pytest.raises(StorageError):
        create_member(parent, "n1", files=disk, **who)
    member = create_member(parent, "n1", files=disk, **who)
    disk.cut_power(LOSE_ALL)
    assert Wal(member.wal_directory, member.identity, files=disk).load().entries.last_index == 0
