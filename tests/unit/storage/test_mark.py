"""A directory that lost a file, or its end, is refused by name. A sound one never is."""

import contextlib
import errno
import itertools
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.support.snapshot_files import meta_at, take
from tests.support.wal_logs import IDENTITY, LOSE_ALL, put, start_term
from tests.unit.storage.test_failed_syncs import ForgetfulDisk
from zraft.errors import CorruptLogError, ForeignDataError, StorageError
from zraft.node import end_mark
from zraft.storage import mark as mark_module
from zraft.storage.audit import audit_member
from zraft.storage.directory import (
    NamedMember,
    create_member,
    next_incarnation,
    open_member,
    vouch_for_mark,
)
from zraft.storage.inspection import inspect_log
from zraft.storage.mark import EndMarkFile, read_end_mark
from zraft.storage.recovery import recover
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.wal import Wal
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.sim.env.disk import SimulatedDisk, Stopped

HOME = Path("/n1")
WAL, MARK, BOOT = HOME / "wal", HOME / "mark", HOME / "boot.json"


def new_disk(disk=None):
    disk = disk or SimulatedDisk()
    cluster_id, me = IDENTITY
    who = {"member_id": me, "cluster": "c", "cluster_id": cluster_id}
    create_member(HOME.parent, "n1", members=[NamedMember("n1", me)], files=disk, **who)
    return disk


class Node:
    """The storage of a node, started in the order of `NodeProcess`."""

    def __init__(self, disk):
        self.events = []
        incarnation = next_incarnation(HOME, files=disk)
        mark = EndMarkFile(HOME, IDENTITY, incarnation, files=disk)
        self.wal = Wal(WAL, IDENTITY, segment_bytes=4096, files=disk, mark=mark)
        self.store = SnapshotStore(HOME / "snap", IDENTITY, files=disk)
        self.recovered = recover(self.wal, self.store, mark)
        self.marker = end_mark.EndMarker(
            mark,
            self.wal,
            self.store,
            vouch=partial(vouch_for_mark, HOME, incarnation, files=disk),
            report=lambda event, **_: self.events.append(event),
        )

    def write(self, count):
        start_term(self.wal, self.wal.end.term + 1)
        for _ in range(count):
            put(self.wal, self.wal.end.last_index + 1, b"x" * 600, term=self.wal.end.term)
            self.marker.on_iteration()
        return self

    def snapshot(self):
        end = self.wal.end
        take(self.store, meta_at(end.last_index)._replace(term=end.term))
        self.wal.compact(end.last_index + 1)
        while self.store.clean_up() or self.wal.prepare(4096):
            pass
        return self

    def stop(self):
        self.marker.finish()
        self.wal.close()


def audit(disk):
    return audit_member(open_member(HOME, files=disk), files=disk)


def assert_refused(disk, path):
    """Each start and the offline check name the file, and leave the log as it is."""
    before = {name: disk.read(WAL / name) for name in disk.listdir(WAL) if name != "next.tmp"}
    assert audit(disk).damage.path == str(path)
    for _ in range(3):
        with pytest.raises(CorruptLogError, match="zraft doctor") as caught:
            Node(disk)
        assert (caught.value.path, caught.value.exit_code) == (str(path), 65)
    assert {name: disk.read(WAL / name) for name in before} == before


def newest(disk):
    return WAL / max(name for name in disk.listdir(WAL) if name.endswith(".wal"))


# ------------------------------------------------------------------------------------------ losses


@pytest.mark.parametrize("filler", [b"", b"\0"], ids=["cut", "zeroed"])
@pytest.mark.parametrize("lost_bytes", [1, 512, 1024, 2048])
def test_after_a_clean_stop_any_lost_end_is_refused(lost_bytes, filler):
    disk = new_disk()
    node = Node(disk).write(4)
    put(node.wal, 5, b"y" * 600)  # no turn follows it
    end = node.wal.end
    node.stop()
    disk.cut_power(LOSE_ALL)
    path = newest(disk)
    disk.put(path, disk.read(path)[: end.offset - lost_bytes] + filler * lost_bytes)
    assert_refused(disk, path)
    assert inspect_log(WAL, files=disk).entries.last_index == audit(disk).entries.last_index < 5


def test_a_lost_vote_is_refused():
    disk = new_disk()
    node = Node(disk)
    older = disk.read(newest(disk))
    start_term(node.wal, 1)
    node.stop()
    disk.put(newest(disk), older)
    assert_refused(disk, newest(disk))


def test_a_segment_of_another_history_is_refused():
    disk, other = new_disk(), new_disk()
    Node(disk).write(1).stop()
    Node(other).write(0).write(0).write(0).write(0).stop()
    disk.put(newest(disk), other.read(newest(disk)))
    assert_refused(disk, newest(disk))


@pytest.mark.parametrize(
    ("name", "harm"),
    [*itertools.product(["boot.json", "mark", "snap"], ["missing", "older"]), ("wal", "missing")],
)
def test_each_file_that_is_missing_or_older_is_named(name, harm):
    def find():
        path = HOME / name
        is_directory = name in {"wal", "snap"}
        return path / max(set(disk.listdir(path)) - {"next.tmp"}) if is_directory else path

    disk = new_disk()
    Node(disk).write(2).snapshot().stop()
    older = find()
    content = disk.read(older)
    Node(disk).write(2).snapshot().write(5).stop()
    path = find()
    disk.unlink(path)
    if harm == "older":
        disk.put(older, content)
    assert_refused(disk, path)


@pytest.mark.parametrize("kept", [0, 100, 512])
def test_a_shortened_mark_is_refused(kept):
    disk = new_disk()
    Node(disk).stop()
    disk.put(MARK, disk.read(MARK)[:kept])
    assert_refused(disk, MARK)


def test_a_mark_of_a_newer_format_is_named(monkeypatch):
    disk = new_disk()
    Node(disk).stop()
    monkeypatch.setattr(mark_module, "FORMAT", 0)
    with pytest.raises(ForeignDataError, match="mark has format 1"):
        Node(disk)


def test_the_mark_of_another_member_is_refused():
    disk = new_disk()
    node = Node(disk)
    EndMarkFile(HOME, IDENTITY._replace(member_id=1), 1, files=disk).replace(node.wal.end)
    assert_refused(disk, MARK)


# -------------------------------------------------------------------------- how far the mark lags


def test_a_kill_leaves_the_last_turn_and_a_power_cut_the_newest_segment():
    disk = new_disk()
    end = Node(disk).write(5).wal.end
    disk.kill()
    assert read_end_mark(HOME, files=disk).end == end
    disk.cut_power(LOSE_ALL)
    assert read_end_mark(HOME, files=disk).end[:2] == (end.segment, 512)
    path = newest(disk)
    disk.unlink(path)
    assert_refused(disk, path)


def test_writes_cost_one_sync_each_and_the_mark_one_for_each_interval(monkeypatch):
    now_ms, synced = 0, []
    monkeypatch.setattr(end_mark.clock, "host_now_ms", lambda: now_ms)
    disk = new_disk()
    node = Node(disk)
    disk.on_step = lambda step, path: step == "sync" and synced.append(path.name)
    node.write(2)
    assert synced == ["00000001.wal"] * 3
    for _ in range(2):  # the second time, nothing has changed
        now_ms += end_mark.SYNC_EVERY_MS
        node.marker.on_iteration()
    assert synced[3:] == ["mark"]
    disk.cut_power(LOSE_ALL)
    assert read_end_mark(HOME, files=disk).end == node.wal.end


def test_the_mark_takes_no_more_than_a_tenth_of_a_slow_disks_time(monkeypatch):
    now_ms, synced_ms = 0, []

    def take_two_seconds(step, path):
        nonlocal now_ms
        if (step, path.name) == ("sync", "mark"):
            synced_ms.append(now_ms)
            now_ms += 2000

    monkeypatch.setattr(end_mark.clock, "host_now_ms", lambda: now_ms)
    disk = new_disk()
    node = Node(disk)
    disk.on_step = take_two_seconds
    for term, at_ms in enumerate((5000, 10_000, 24_000, 25_000), 1):
        start_term(node.wal, term)
        now_ms = at_ms
        node.marker.on_iteration()
    assert synced_ms == [5000, 25_000]


def test_a_mark_whose_sync_failed_is_reported_and_written_again(monkeypatch):
    monkeypatch.setattr(end_mark, "SYNC_EVERY_MS", 0)
    disk = new_disk(ForgetfulDisk())
    node = Node(disk)
    start_term(node.wal, 1)
    disk.syncs_until_failure = 0
    node.marker.on_iteration()
    node.marker.on_iteration()
    disk.cut_power(LOSE_ALL)
    assert node.events == ["storage.mark_failed"]
    assert read_end_mark(HOME, files=disk).end == node.wal.end


# ------------------------------------------------------------------------------- sound directories


def live(disk):
    """Two starts, with rotation, truncation, compaction, a received snapshot and a clean stop."""
    node = Node(disk).write(4)
    put(node.wal, 2, b"replaces three")
    node.snapshot().stop()
    node = Node(disk)
    node.marker.allow_format_2()
    node.wal.install(take(node.store, meta_at(50)._replace(term=1)))
    node.wal.sync()
    node.write(1).stop()


def stop_at(disk, count, error):
    steps = itertools.count()

    def on_step(_step, _path):
        if next(steps) == count:
            raise error

    disk.on_step = on_step
    return steps


def assert_opens(disk):
    disk.on_step = lambda _step, _path: None
    assert audit(disk).damage is None
    Node(disk).stop()


@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("end", ["power", "kill", "error"])
def test_no_crash_at_any_step_makes_a_directory_refused(end, monkeypatch):
    """The next start crashes too, at a random step, and then the power fails."""
    monkeypatch.setattr(end_mark, "SYNC_EVERY_MS", 0)
    for count in itertools.count():
        disk, random = new_disk(), Random(count)
        disk.short_write_bytes = 100 if end == "kill" and count % 2 else disk.short_write_bytes
        steps = stop_at(disk, count, OSError(errno.EIO, "EIO") if end == "error" else Stopped())
        with contextlib.suppress(Stopped, StorageError):
            live(disk)
        if next(steps) <= count and count % 2 == 0:
            break
        if end == "power":
            disk.cut_power(random)
        stop_at(disk, random.randrange(25), Stopped())
        with contextlib.suppress(Stopped):
            Node(disk)
        disk.cut_power(random)
        assert_opens(disk)
    assert count > 80


@pytest.mark.slow
def test_no_failed_sync_makes_a_directory_refused():
    for count in itertools.count():
        disk = new_disk(ForgetfulDisk())
        disk.syncs_until_failure = count
        with contextlib.suppress(StorageError):
            live(disk)
        if disk.syncs_until_failure >= 0:
            break
        Node(disk).write(1)
        disk.cut_power(LOSE_ALL)
        assert_opens(disk)
    assert count > 30


@pytest.mark.parametrize("starts", [1, 9], ids=["fewer starts", "more starts"])
def test_a_copy_from_a_release_without_marks_may_be_put_back_over_the_directory(starts):
    disk = new_disk()
    older = disk.read(newest(disk))
    for _ in range(2):
        Node(disk).write(1).stop()
    disk.put(HOME / "watermarks", b"of a future that was given up")
    for name in disk.listdir(WAL):
        disk.unlink(WAL / name)
    disk.put(WAL / "00000001.wal", older)
    disk.put(BOOT, b'{"incarnation":%d,"format":1}\n' % starts)
    with planted("stale-mark-counts"), pytest.raises(CorruptLogError):
        Node(disk)
    assert_opens(disk)
    disk.cut_power(LOSE_ALL)
    assert "watermarks" not in disk.listdir(HOME)


def tear_a_page_of_the_mark(page):
    disk = new_disk()
    node = Node(disk).write(1)
    assert len(disk.read(MARK)) == 1024, "as 0.6.0 reads it"
    node.marker.allow_format_2()
    node.write(1).stop()
    Node(disk).write(1)
    data = bytearray(disk.read(MARK))
    torn = slice(page * 4096, (page + 1) * 4096)
    data[torn] = b"?" * len(data[torn])
    disk.put(MARK, data)
    Node(disk)


def test_in_format_2_a_torn_page_leaves_a_slot():
    tear_a_page_of_the_mark(0)
    tear_a_page_of_the_mark(1)
    with planted("mark-slots-share-a-page"), pytest.raises(CorruptLogError, match="damaged"):
        tear_a_page_of_the_mark(0)


@pytest.mark.parametrize("writes", [0, 1, 9])
@pytest.mark.parametrize("was_marked", [False, True], ids=["upgrade", "downgrade and upgrade"])
def test_a_release_without_marks_may_run_before_or_between(was_marked, writes):
    disk = new_disk()
    if was_marked:
        Node(disk).write(1).stop()
    disk.put(BOOT, b'{"incarnation":2,"format":1}\n')
    wal = Wal(WAL, IDENTITY, segment_bytes=4096, files=disk)
    last_index = wal.load().entries.last_index + writes
    start_term(wal, 2)
    for index in range(last_index - writes + 1, last_index + 1):
        put(wal, index, b"x" * 600, term=2)
    if writes > 1:  # this deletes the segment that the mark names
        take(
            SnapshotStore(HOME / "snap", IDENTITY, files=disk), meta_at(last_index)._replace(term=2)
        )
        wal.compact(last_index + 1)
        while wal.prepare(4096):
            pass
    disk.kill()
    assert_opens(disk)
    assert read_end_mark(HOME, files=disk).end.last_index == last_index
