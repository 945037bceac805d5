"""The rules of docs/internals/design.md, by their numbers, on a real node."""

import contextlib
import errno
import os
import shutil
import stat
import threading
from itertools import pairwise
from pathlib import Path

import msgspec
import pytest

from tests.cluster.backups.following import (
    DAY_MS,
    Clock,
    client_of,
    driven,
    fetched,
    spec_of,
    stored,
)
from tests.cluster.cli.test_cli import InProcessShell
from tests.cluster.harness import STEADY, live_cluster
from tests.support.restores import RecordingReporter
from zraft import clock
from zraft.cluster.backup import last_backup
from zraft.cluster.backup.continuous import changes, folder, follow
from zraft.cluster.backup.continuous.chains import chains_in
from zraft.cluster.backup.continuous.fetch import FetchSpec
from zraft.cluster.backup.continuous.fetch import fetch as fetch_into
from zraft.cluster.backup.continuous.folder import Folder
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.control import Cluster, UpSpec
from zraft.errors import Conflict, ForeignDataError, NotFound, StorageError, ZraftError
from zraft.inputs.times import parse_time_us
from zraft.machine.sections import SESSIONS, SectionReader
from zraft.machine.sessions import SessionTable
from zraft.storage.backups import open_backup, read_sections

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.local_paths]


@pytest.fixture
def live(borrow):
    with borrow(live_cluster, 1, settings=STEADY) as borrowed:
        borrowed.cluster.wait_for(["converged"])
        yield borrowed


@pytest.fixture
def kv(live):
    with client_of(live) as client:
        yield client.kv


@pytest.fixture
def dest(tmp_path):
    (tmp_path / "copy").mkdir()
    return tmp_path / "copy"


@pytest.fixture
def time(monkeypatch):
    return Clock(monkeypatch)


@pytest.fixture
def copy(live, dest, time):
    with driven(live, dest, time) as one:
        yield one


def fetch(dest, **fields):
    return fetched(dest, dest.with_name("fetched.zbak"), **fields)


def values(dest, **fields):
    return {row[0]: row[1] for row in fetch(dest, **fields).items}


def assert_is_current(live, dest):
    with client_of(live) as client:
        assert fetch(dest).items == stored(client)


def refuse_puts(patch, *, after_writing=False):
    put = Folder.put

    def refuse(self, path, content):
        if after_writing:
            put(self, path, content)
        raise StorageError("no answer")

    patch.setattr(Folder, "put", refuse)


def test_a_fetch_has_each_key_as_the_store_has_it(live, kv, dest, time):
    for key in ("kept", "changed", "deleted", "again"):
        kv.put(key, "old")
    kv.put("expiring", "old", ttl=500)
    with driven(live, dest, time) as copy:
        assert_is_current(live, dest)
        kv.put("changed", "new")
        kv.put("passing", "secret")
        kv.delete("again")
        copy.round()
        kv.put("again", "new")
        kv.delete("deleted")
        kv.delete("passing")
        kv.put("session", "open", ttl=900)
        assert copy.round().number == 2
    assert_is_current(live, dest)
    assert {500_000, 900_000} <= {*fetch(dest).ttls_ms.values()}


def test_a_fetch_asks_for_several_records_at_once(live, kv, copy, dest, monkeypatch):
    for number in range(3):
        kv.put("k", str(number))
        copy.round()
    all_ask, get = threading.Barrier(3, timeout=60), Folder.get

    def get_together(self, path):
        if not path.endswith(".zbak"):
            all_ask.wait()
        yield from get(self, path)

    monkeypatch.setattr(Folder, "get", get_together)
    assert_is_current(live, dest)


def test_a_fetch_has_no_session_that_would_run_a_fetched_write_again(live, kv, dest, time):
    def sessions():
        path = dest.with_name("fetched.zbak")
        fetch_into(FetchSpec(destination=copy.destination, path=path), RecordingReporter())
        _, *table = SectionReader(read_sections(open_backup(path))).of(SESSIONS)
        path.unlink()
        return len(SessionTable.thaw(table))

    kv.incr("visits")
    with driven(live, dest, time) as copy:
        kv.incr("visits")
        copy.round()
        assert sessions() == 0


def test_a_quiet_cluster_gets_a_record_each_minute_and_a_full_backup_each_day(live, copy, dest):
    assert [copy.round(25_000).number for _ in range(6)] == [0, 0, 1, 1, 1, 2]
    assert copy.round(DAY_MS).chain != copy.first.chain
    assert [chain.last.number for chain in copy.chains()] == [3, 0]


def test_a_chain_goes_on_while_the_next_full_backup_fails(live, kv, copy, dest, monkeypatch):
    def no_room(*_):
        raise StorageError("no room in $TMPDIR")

    monkeypatch.setattr(follow, "write_cluster_backup", no_room)
    for number in range(2):
        kv.put("k", str(number))
        with pytest.raises(StorageError, match="no room"):
            copy.round(DAY_MS)
        assert_is_current(live, dest)


def test_rule_1_each_process_has_a_chain_of_its_own(live, kv, copy, dest, time):
    with driven(live, dest, time) as second:
        kv.put("k", "for both")
        ends = copy.round(), second.round()
    assert [(chain.last, chain.missing) for chain in copy.chains()] == [(e, None) for e in ends]
    assert ends[0].chain != ends[1].chain


@pytest.mark.parametrize(("writes", "reason"), [(0, "gone back"), (5, "another history")])
def test_rule_2_a_cluster_whose_disks_were_put_back_ends_the_chain(dest, time, writes, reason):
    with live_cluster(1, settings=STEADY) as live, driven(live, dest, time) as copy:
        old = dest.with_name("old")
        live.cluster.down()
        shutil.copytree(live.directory, old)
        live.bring_up()
        with client_of(live) as client:
            client.kv.put("k", "lost")
            client.kv.put("lock", "taken")
            client.kv.delete("lock")  # which the other history lacks too
        copy.round()
        live.cluster.down()
        shutil.rmtree(live.directory)
        old.rename(live.directory)
        live.bring_up()
        with client_of(live) as client:
            for number in range(writes):
                client.kv.put("other", str(number))
        assert copy.round().number == 0
        assert reason in copy.endings[0]
        assert_is_current(live, dest)


def test_rule_3_compacted_changes_end_the_chain(live, kv, copy, dest):
    kv.put("missed", "1")
    kv.put("k", "1")
    kv.compact(kv.put("k", "2").revision)
    assert copy.round().number == 0
    assert "history does not reach" in copy.endings[0]
    assert_is_current(live, dest)


def test_rule_3_too_many_changes_end_the_chain(live, kv, copy, dest, monkeypatch):
    monkeypatch.setattr(changes, "MAX_ROUND_BYTES", 10_000)
    kv.put("k", bytes(9_000))
    assert copy.round().number == 1
    kv.put("k", bytes(10_000))
    assert copy.round().number == 0
    assert_is_current(live, dest)


def test_rule_4_a_lost_full_backup_ends_the_chain(live, kv, copy, dest):
    kv.put("k", "1")
    copy.round()
    (dest / copy.first.path).unlink()
    InProcessShell(live).run("backup", "list", str(dest), "--max-age", "1d", expect=8)
    assert copy.round().number == 0
    assert [chain.missing for chain in copy.chains()] == [0, None]
    assert_is_current(live, dest)


def test_rule_5_a_change_of_rights_ends_the_chain(live, kv, copy, dest):
    InProcessShell(live).run("role", "add", "readers")
    kv.put("k", "needs the role")
    assert copy.round().number == 0
    assert "the users" in copy.endings[0]
    assert [len(chain.files) for chain in copy.chains()] == [1, 1]


@pytest.mark.parametrize("fields", [{"objects": {"Bank": 1}}, {"revision": 0}])
def test_rule_6_a_class_or_another_machine_ends_the_follower(live, dest, time, monkeypatch, fields):
    ask = ClusterView.ask

    def deploy(_event):
        def with_fields(view, name, request, **options):
            reply = ask(view, name, request, **options)
            return msgspec.structs.replace(reply, **fields) if hasattr(reply, "objects") else reply

        monkeypatch.setattr(ClusterView, "ask", with_fields)

    with pytest.raises(ZraftError, match="--full-only") as refusal:
        follow.follow(spec_of(live, dest), RecordingReporter(), deploy, lambda: False)
    assert refusal.value.exit_code == 78
    assert [len(chain.files) for chain in chains_in(Folder(dest).paths())] == [1]


def test_rule_6_full_backups_have_a_class(dest, time, monkeypatch):
    (dest.parent / "tallies.py").write_text(
        "import zraft\n"
        "class Tally(zraft.Replicated):\n"
        "    count: int = 0\n"
        "    @zraft.command\n"
        "    def add(self) -> int:\n"
        "        self.count += 1\n"
        "        return self.count\n"
    )
    monkeypatch.syspath_prepend(dest.parent)
    machine = {"objects": "tallies:Tally", "directory": str(dest.parent)}
    with live_cluster(1, settings={**STEADY, "machine": machine}) as live:
        zraft = InProcessShell(live)
        zraft.run("call", "Tally.add")
        assert "class Tally" in zraft.error("backup", "follow", str(dest), expect=78)["message"]
        assert [*dest.iterdir()] == []
        with driven(live, dest, time, full_only=True, full_every_ms=3_600_000) as copy:
            assert copy.round(600_000) == copy.first
            assert copy.round(3_600_000).chain != copy.first.chain
        path = str(dest.with_name("b.zbak"))
        zraft.run("backup", "fetch", str(dest), path)
        assert zraft.json("backup", "verify", path)["objects"] == ["tallies:Tally"]


@pytest.mark.parametrize("is_full", [False, True])
def test_rule_7_a_write_is_never_in_a_file_from_before_it(
    kv, copy, dest, time, monkeypatch, is_full
):
    kv.put("customers", "all")
    copy.round()
    times_us = []

    def after_a_mistake(function):
        def call(*arguments, **options):
            if not times_us:
                time.advance(1_000)
                times_us.append(clock.wall_time_ns() // 1000 + 1000 * time.ahead_ms)
                kv.delete("customers")
            return function(*arguments, **options)

        return call

    owner, name = (follow, "write_cluster_backup") if is_full else (type(kv), "entry")
    monkeypatch.setattr(owner, name, after_a_mistake(getattr(owner, name)))
    copy.round(DAY_MS if is_full else 10_000)
    assert b"customers" not in values(dest)
    assert values(dest, before_us=times_us[0])[b"customers"] == b"all"


@pytest.mark.parametrize(
    ("meanwhile", "ttl_ms"),
    [
        (lambda kv: kv.put("busy", "2", ttl=70), 70_000),
        (lambda kv: kv.put("busy", "2"), 3_600_000),
        (lambda kv: kv.delete("busy"), 1),
    ],
)
def test_rule_8_a_lease_that_is_gone_gets_a_ttl(kv, copy, dest, monkeypatch, meanwhile, ttl_ms):
    kv.put("busy", "1", ttl=60)
    lease, ask = kv.entry("busy").item.lease, changes.ClusterReader.unwatched
    monkeypatch.setattr(changes.ClusterReader, "unwatched", lambda *a: (meanwhile(kv), ask(*a))[1])
    copy.round()
    assert values(dest)[b"busy"] == b"1"
    assert fetch(dest).ttls_ms[lease] == ttl_ms


@pytest.mark.parametrize("has_arrived", [False, True])
def test_rule_9_a_failed_upload_is_repeated_as_it_was(live, kv, copy, dest, has_arrived):
    revision = kv.put("k", "1").revision
    with pytest.MonkeyPatch.context() as patch:
        refuse_puts(patch, after_writing=has_arrived)
        for value in "23":
            with pytest.raises(StorageError):
                copy.round()
            kv.put("k", value)
    copy.round()
    (chain,) = copy.chains()
    assert [(file.number, file.revision - revision) for file in chain.files[1:]] == [(1, 0), (2, 2)]
    assert_is_current(live, dest)


def test_rule_10_full_backups_are_spaced_until_an_hour_is_calm(live, dest, time, monkeypatch):
    tries_ms = []

    def no_room(*_):
        tries_ms.append(follow.clock.now_ms())
        raise StorageError("no room")

    def gaps_s(count):
        tries_ms.clear()
        (dest / copy.chains()[-1].files[0].path).unlink()
        with monkeypatch.context() as patch:
            patch.setattr(follow, "write_cluster_backup", no_room)
            while len(tries_ms) <= count:
                with contextlib.suppress(StorageError):
                    copy.round(500)
        return [(later - earlier) / 1000 for earlier, later in pairwise(tries_ms)]

    with driven(live, dest, time) as copy:
        least = [2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600]
        assert all(low <= gap < low * 1.5 + 5 for low, gap in zip(least, gaps_s(11), strict=True))
        assert copy.round(600_000).number == 0
        copy.round(4_200_000)
        assert gaps_s(1)[0] < 60


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def swap(path):
    shutil.copy(next(path.parent.glob("00000001-*")), path)


@pytest.mark.parametrize("harm", [Path.unlink, flip, swap, lambda path: path.write_bytes(b"")])
@pytest.mark.parametrize("number", [0, 2])
def test_rule_11_a_fetch_refuses_a_lost_file_and_names_a_time(kv, copy, dest, harm, number):
    kv.put("k", "earlier chain")
    files = [copy.round(DAY_MS)]
    for value in "123":
        kv.put("k", value)
        files.append(copy.round())
    harm(dest / files[number].path)
    left = sorted(dest.parent.rglob("*"))

    with pytest.raises(ForeignDataError, match=f"{files[0].chain} is (missing|damaged)") as refusal:
        fetch(dest)
    assert sorted(dest.parent.rglob("*")) == left
    flag, time, *_ = refusal.value.try_[0].split()
    assert flag == "--before"
    found = values(dest, before_us=parse_time_us(time, 0))
    assert found[b"k"] == (b"1" if number else b"earlier chain")


def test_rule_11_a_time_within_a_long_gap_is_refused(kv, copy, dest):
    files = [copy.round(3_600_000) for _ in range(3)]
    (dest / files[1].path).unlink()
    with pytest.raises(ForeignDataError, match="record 2"):
        fetch(dest, before_us=1000 * files[2].time_ms)
    with pytest.raises(NotFound, match="the oldest is"):
        fetch(dest, before_us=1000 * copy.first.time_ms)


def test_rule_12_a_cluster_that_replaced_the_lost_one_is_not_fetched_unasked(dest, time):
    with live_cluster(1, settings=STEADY) as live, driven(live, dest, time) as copy:
        with client_of(live) as client:
            client.kv.put("k", "precious")
        copy.round()
        InProcessShell(live).run("cluster", "down", "--purge", "--yes")
        with pytest.raises(ZraftError):
            copy.round()
        Cluster.up(UpSpec(name=live.cluster.name, nodes=1, settings=STEADY), live.environ)
        live.disconnect()
        live.cluster = Cluster.open(live.cluster.name, live.environ)
        assert copy.round().cluster_id != copy.first.cluster_id
        live.cluster.close()
    with pytest.raises(Conflict, match=f"--chain {copy.first.chain}"):
        fetch(dest)
    assert values(dest, chain=copy.first.chain) == {b"k": b"precious"}


def test_rule_13_old_chains_go_two_at_a_time_and_the_newest_two_stay(live, dest, time):
    with driven(live, dest, time, keep_ms=0) as keeper:
        names = [keeper.first.chain, *(keeper.round(20 * DAY_MS).chain for _ in range(3))]
    foreign = f"{names[0][:20]}-{'f' * 16}-00000000"
    shutil.copytree(dest / names[0], dest / foreign)
    (dest / "2027-notes").write_text("not zraft's")

    def left():
        assert (dest / "2027-notes").exists()
        assert (dest / foreign).exists()
        return [name for name in names if (dest / name).exists()]

    assert left() == names
    time.advance(1000 * DAY_MS)
    with driven(live, dest, time):
        assert left() == names[2:]
    with driven(live, dest, time, keep_ms=2000 * DAY_MS):
        assert left() == names[2:]
    time.advance(1000 * DAY_MS)
    for _ in range(3):  # the last one finds only two chains, and spares the newer
        with driven(live, dest, time) as last:
            time.advance(1000 * DAY_MS)
    assert left() == []
    assert len(last.chains()) == 3  # with the other cluster's


def test_rule_14_only_an_upload_is_announced_and_once_a_minute(live, kv, dest, time, monkeypatch):
    announced = []

    def announce(directory, file, backup):
        announced.append(backup)
        last_backup.announce_backup(directory, file, backup)

    monkeypatch.setattr(follow, "announce_backup", announce)
    with monkeypatch.context() as patch:
        refuse_puts(patch)
        with pytest.raises(StorageError), driven(live, dest, time):
            pass
    assert announced == []

    with driven(live, dest, time) as copy:
        assert last_backup.backup_age_ms(live.directory) is not None
        for value in "1234":
            kv.put("k", value)
            copy.round(25_000)
        assert len(announced) == 2
        kv.put("k", "waits")
        with monkeypatch.context() as patch:
            refuse_puts(patch)
            with pytest.raises(StorageError):
                copy.round(600_000)
        assert len(announced) == 2
        copy.round(600_000)
    assert announced[2].age_ms >= 600_000, "it has the age of the state, not of the upload"


def test_rule_14_a_late_record_is_not_announced_to_the_next_cluster(kv, copy, monkeypatch):
    kv.put("k", "late")
    with monkeypatch.context() as patch:
        refuse_puts(patch)
        with pytest.raises(StorageError):
            copy.round()
    view, announced = copy.follower._connected().view, []
    view.file = msgspec.structs.replace(view.file, cluster_id="f" * 16)
    monkeypatch.setattr(follow, "announce_backup", lambda *arguments: announced.append(arguments))
    copy.follower._announced_ms = None
    copy.follower._store_record()
    assert (copy.chains()[0].last.number, announced) == (1, [])


def test_rule_15_the_folder_is_never_created(live, kv, copy, dest):
    dest.rename(away := dest.with_name("unmounted"))
    error = InProcessShell(live).error("backup", "follow", str(dest), expect=74)
    assert "not mounted" in error["why"]
    kv.put("k", "while it is away")
    with pytest.raises(StorageError, match="no folder"):
        copy.round()
    assert not dest.exists()
    away.rename(dest)
    assert copy.round().chain == copy.first.chain


def test_rule_15_an_empty_mount_point_is_not_written_to(dest, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "ismount", lambda _path: True)
        mounted = Folder(dest)
    with pytest.raises(StorageError, match="was unmounted"):
        mounted.put("chain/file", b"1")
    assert [*dest.iterdir()] == []


def test_rule_15_a_file_is_private_and_synced_before_it_appears(dest, monkeypatch):
    target, synced, fsync = dest / "chain/file", [], folder.OS_FILES.fsync

    def note(fd):
        synced.append((os.fstat(fd).st_ino, target.exists()))
        fsync(fd)

    monkeypatch.setattr(type(folder.OS_FILES), "fsync", staticmethod(note))
    Folder(dest).put("chain/file", b"1")
    file, chain, root = (path.stat() for path in (target, target.parent, dest))
    assert synced == [(file.st_ino, False), (chain.st_ino, True), (root.st_ino, True)]
    assert (stat.S_IMODE(file.st_mode), stat.S_IMODE(chain.st_mode)) == (0o600, 0o700)


def test_a_full_destination_is_reported_and_loses_nothing(live, kv, copy, dest, monkeypatch):
    def no_room(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    kv.put("k", "waits for room")
    before = sorted(dest.rglob("*"))
    with monkeypatch.context() as patch:
        patch.setattr("zraft.system.filesystem.write_all", no_room)
        with pytest.raises(StorageError, match="free some space"):
            copy.round()
    assert sorted(dest.rglob("*")) == before
    copy.round()
    assert_is_current(live, dest)


def test_a_follower_reports_an_outage_goes_on_and_ends_after_a_last_round(live, kv, dest, time):
    events, away = [], dest.with_name("away")
    steps = [lambda: dest.rename(away), lambda: away.rename(dest), lambda: kv.put("k", "last")]

    def on_event(event):
        events.append(type(event))
        steps.pop(0)()

    result = follow.follow(spec_of(live, dest), RecordingReporter(), on_event, lambda: not steps)
    assert events == [follow.ChainBegan, StorageError, follow.Recovered]
    assert result.revision == kv.entry("k").revision
    assert_is_current(live, dest)
