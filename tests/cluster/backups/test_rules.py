"""The rules of docs/internals/design.md, by their numbers, on a real node."""

import contextlib
import errno
import os
import random
import shutil
import stat
import threading
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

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
from zraft import Client, clock
from zraft.cluster.backup import last_backup, save
from zraft.cluster.backup.backups import verify_backup
from zraft.cluster.backup.continuous import changes, folder, follow, full_backup, writer
from zraft.cluster.backup.continuous.chains import chains_in, list_chains
from zraft.cluster.backup.continuous.fetch import FetchSpec
from zraft.cluster.backup.continuous.fetch import fetch as fetch_into
from zraft.cluster.backup.continuous.folder import Folder
from zraft.cluster.backup.continuous.records import decode_record
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.control import Cluster, UpSpec
from zraft.errors import Conflict, ForeignDataError, NotFound, StorageError, Unavailable, ZraftError
from zraft.inputs.times import parse_time_us
from zraft.machine.sections import SESSIONS, SectionReader
from zraft.machine.sessions import SessionTable
from zraft.protocol.node import ChangeKeys, GetRights, NewKey
from zraft.protocol.supervisor import RecordBackup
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

    monkeypatch.setattr(full_backup, "write_cluster_backup", no_room)
    for number in range(2):
        kv.put("k", str(number))
        assert copy.round(DAY_MS).chain == copy.first.chain
        assert "no room" in str(copy.events.pop())
        assert_is_current(live, dest)


def test_full_backups_go_on_while_each_record_fails(live, kv, copy, dest, monkeypatch):
    def no_room(*_):
        raise StorageError("no room for a record")

    monkeypatch.setattr(writer.ChainWriter, "_read", no_room)
    kv.put("k", "only in a full backup")
    with pytest.raises(StorageError):
        copy.round(DAY_MS)
    copy.follower.full_backup.pruned.result()
    assert_is_current(live, dest)


def test_rule_1_each_process_has_a_chain_of_its_own(live, kv, copy, dest, time):
    with driven(live, dest, time) as second:
        kv.put("k", "for both")
        ends = copy.round(), second.round()
    assert [(chain.last, chain.missing) for chain in copy.chains()] == [(e, None) for e in ends]
    assert ends[0].chain != ends[1].chain


@contextlib.contextmanager
def disks_put_back(live, old):
    """Yield the store, and then let the cluster forget all that has happened meanwhile."""
    live.cluster.down()
    shutil.copytree(live.directory, old)
    live.bring_up()
    with client_of(live) as client:
        yield client.kv
    live.cluster.down()
    shutil.rmtree(live.directory)
    old.rename(live.directory)
    live.bring_up()


@pytest.mark.thorough
@pytest.mark.parametrize(("writes", "reason"), [(0, "gone back"), (5, "another history")])
def test_rule_2_a_cluster_whose_disks_were_put_back_ends_the_chain(dest, time, writes, reason):
    with live_cluster(1, settings=STEADY) as live, driven(live, dest, time) as copy:
        with disks_put_back(live, dest.with_name("old")) as kv:
            kv.put("k", "lost")
            kv.put("lock", "taken")
            kv.delete("lock")  # which the other history lacks too
            copy.round()
        with client_of(live) as client:
            for number in range(writes):
                client.kv.put("other", str(number))
        assert copy.round().number == 0
        assert reason in copy.endings[0]
        assert_is_current(live, dest)


def compact(kv):
    kv.put("compacted", "1")
    kv.compact(kv.put("compacted", "2").revision)


def record_of(dest, file):
    head, parts = decode_record((dest / file.path).read_bytes())
    return head, [*parts]


def test_rule_3_a_listing_replaces_compacted_changes(live, kv, dest, time, monkeypatch):
    monkeypatch.setattr(changes, "SPAN_KEYS", 3)
    for key in ("kept", "changed", "deleted", "unchanged", "z"):
        kv.put(key, "old")
    with driven(live, dest, time) as copy:
        for key in ("recorded", "recorded and deleted"):
            kv.put(key, "old")
        copy.round(0)
        for key in ("changed", "large/1", "large/2", "large/3"):
            kv.put(key, bytes(400_000))  # more than a page
        kv.put("session", "open", ttl=900)
        kv.delete("deleted")
        kv.delete("recorded and deleted")
        compact(kv)
        head, (part,) = record_of(dest, copy.round(0))
        assert head.is_listing
        assert {b"kept", b"recorded", b"unchanged", b"z"} <= {*part.unchanged}
        assert_is_current(live, dest)
        assert 900_000 in fetch(dest).ttls_ms.values()
        kv.put("k", "watched again")
        assert not record_of(dest, copy.round())[0].is_listing
    assert copy.endings == []
    assert_is_current(live, dest)


@pytest.mark.thorough
@pytest.mark.parametrize("is_witnessed", [False, True])
def test_rule_3_a_listing_does_not_join_two_histories(dest, time, monkeypatch, is_witnessed):
    if is_witnessed:  # as if the hosts' memory was put back too
        monkeypatch.setattr(changes.Check, "has_witnesses", lambda *_: True)
    with live_cluster(1, settings=STEADY) as live, driven(live, dest, time) as copy:
        with disks_put_back(live, dest.with_name("old")) as kv:
            kv.put("k", "lost")
            copy.round(0)
        with client_of(live) as client:
            client.kv.put("k" if is_witnessed else "other", "same revision")
            compact(client.kv)
        assert copy.round(0).number == 0
        assert ("have restarted" in copy.endings[0]) != is_witnessed
        assert_is_current(live, dest)


@pytest.mark.thorough
@pytest.mark.parametrize("end", ["full backup", "listing", "same last put"])
def test_rule_2_histories_that_agree_in_their_samples_are_not_joined(dest, time, end):
    with live_cluster(1, settings=STEADY) as live, contextlib.ExitStack() as stack:
        with client_of(live) as client:
            for key in "abc":
                client.kv.put(key, "1")
        with disks_put_back(live, dest.with_name("old")) as kv:
            if end != "full backup":
                copy = stack.enter_context(driven(live, dest, time))
            if end == "same last put":
                kv.put("order", "open")  # only this value differs
                kv.put("status", "ok")
            else:
                kv.delete("a")
                kv.delete("b")
            if end == "listing":
                kv.compact(kv.entry("c").revision)
            if end == "full backup":
                copy = stack.enter_context(driven(live, dest, time))
            else:
                assert record_of(dest, copy.round())[0].is_listing == (end == "listing")
        with client_of(live) as client:
            client.kv.put("order", "paid")
            client.kv.put("status", "ok")
        assert copy.round().number == 0
        assert_is_current(live, dest)


@pytest.mark.thorough
def test_rule_2_restarts_do_not_end_a_chain(dest, time):
    with live_cluster(3, settings=STEADY) as live, driven(live, dest, time) as copy:
        zraft = InProcessShell(live)
        zraft.run("cluster", "restart", "--rolling")
        zraft.run("kv", "put", "k", "1")
        assert copy.round().number == 1
        live.cluster.down()
        live.bring_up()
        zraft.run("kv", "put", "k", "2")
        assert (copy.round().number, copy.endings) == (2, [])
        assert_is_current(live, dest)


def test_rule_2_waits_for_a_restarting_node_that_may_be_a_witness():
    def status(name, uptime_ms, restored_index, loading_ms=0):
        return SimpleNamespace(**locals(), voters=["n1", "n2", "n3"], config_index=0)

    check, steady = changes.Check(clock.now_ms() - 600_000), status("n3", DAY_MS, 0)
    with pytest.raises(Unavailable):
        check.has_witnesses([status("n1", 1_000, 6), None, steady], 7)
    assert check.has_witnesses([status("n1", 1_000, 6), status("n2", 1, 7), steady], 7)
    assert check.has_witnesses([status("n1", 1_000, 6, loading_ms=DAY_MS), None, steady], 7)
    assert not check.has_witnesses([status("n1", 1_000, 6), status("n2", 1, 6), steady], 7)
    assert not check.has_witnesses([status("n1", 300_000, 6), None, steady], 7)


def test_a_large_record_has_parts_and_waits_on_disk(live, kv, copy, dest, monkeypatch):
    monkeypatch.setattr(changes, "PART_BYTES", 10_000)
    monkeypatch.setattr(writer, "SMALL_BYTES", 10_000)
    for number in range(12):
        kv.put(f"k/{number % 5}", random.Random(number).randbytes(6_000))
    kv.delete("k/0")
    assert len(record_of(dest, copy.round())[1]) == 7
    assert_is_current(live, dest)


@contextlib.contextmanager
def held_full_backup(monkeypatch):
    """Let a full backup wait after its snapshot. Yield an event that tells when it does."""
    is_held, may_go_on, write = threading.Event(), threading.Event(), save.write_cluster_backup

    def write_slowly(*arguments):
        result = write(*arguments)
        is_held.set()
        assert may_go_on.wait(60)
        return result

    monkeypatch.setattr(full_backup, "write_cluster_backup", write_slowly)
    try:
        yield is_held
    finally:
        may_go_on.set()


@pytest.mark.parametrize("is_compacted", [False, True])
def test_records_flow_during_a_full_backup_whose_chain_then_catches_up(
    live, kv, copy, dest, time, monkeypatch, is_compacted
):
    time.advance(DAY_MS)
    with held_full_backup(monkeypatch) as is_held:
        copy.follower.run_round()
        assert is_held.wait(60)
        kv.put("k", "meanwhile")
        InProcessShell(live).run("role", "add", role := f"is-compacted-{is_compacted}")
        assert copy.follower.run_round().chain == copy.first.chain
        assert_is_current(live, dest)
        if is_compacted:
            compact(kv)
    copy.follower.full_backup.pruned.result()
    last = copy.follower.run_round()
    assert (last.chain != copy.first.chain, last.number, copy.endings) == (True, 1, [])
    assert record_of(dest, last)[0].is_listing == is_compacted
    assert role in fetch(dest, chain=last.chain).users.roles
    assert_is_current(live, dest)


def test_a_chain_goes_on_if_the_next_one_cannot_catch_up(live, kv, dest, time, monkeypatch):
    with driven(live, dest, time, keep_ms=0) as keeper:
        pass
    with driven(live, dest, time, keep_ms=DAY_MS // 2) as copy:
        time.advance(DAY_MS)
        with held_full_backup(monkeypatch) as is_held:
            copy.follower.run_round()
            assert is_held.wait(60)
            compact(kv)
            copy.follower.run_round()
            monkeypatch.setattr(changes.Check, "has_led_since", lambda *_: False)
            monkeypatch.setattr(changes.Check, "has_witnesses", lambda *a: a[2] is not None)
        copy.follower.full_backup.pruned.result()
        kv.put("k", "later")
        assert (copy.round(0).chain, copy.endings) == (copy.first.chain, [])
        assert "cannot catch up" in str(copy.events[-1])
    assert (dest / keeper.first.path).exists()
    assert_is_current(live, dest)


def test_the_last_round_gives_up_a_planned_full_backup(live, kv, copy, dest, time, monkeypatch):
    monkeypatch.setattr(full_backup, "ABANDON_S", 0)
    time.advance(DAY_MS)
    with held_full_backup(monkeypatch) as is_held:
        copy.follower.run_round()
        assert is_held.wait(60)
        kv.put("k", "last")
        copy.follower.run_round(is_last=True)
        copy.follower.close()
    copy.follower.full_backup.pruned.result()
    assert len(copy.chains()) == 1
    assert_is_current(live, dest)


@pytest.mark.thorough
def test_a_full_backup_comes_from_a_follower(dest, time):
    with live_cluster(3, settings=STEADY) as live, driven(live, dest, time):
        roles = [one.role for one in live.cluster.statuses().values() if one.snapshot_index]
    assert roles == ["follower"]


def test_the_leases_of_many_keys_are_read_together(live, kv, copy, dest, monkeypatch):
    for number in range(20):
        kv.put(f"session/{number}", "open", ttl=9_000 + number)
    asked, read = [], Client._read_together
    monkeypatch.setattr(Client, "_read_together", lambda *a: (asked.append(a[1]), read(*a))[1])
    copy.round()
    assert [*map(len, asked)] == [20]
    assert {*range(9_000_000, 9_020_000, 1000)} <= {*fetch(dest).ttls_ms.values()}


def test_rule_4_a_lost_full_backup_ends_the_chain(live, kv, copy, dest):
    kv.put("k", "1")
    copy.round()
    (dest / copy.first.path).unlink()
    InProcessShell(live).run("backup", "list", str(dest), "--max-age", "1d", expect=8)
    assert copy.round().number == 0
    assert [chain.missing for chain in copy.chains()] == [0, None]
    assert_is_current(live, dest)


def test_rule_5_a_fetch_has_the_users_and_keys_of_its_moment(live, kv, copy, dest):
    zraft = InProcessShell(live)
    zraft.run("role", "add", "readers")
    assert copy.round().number == 1, "although the store has not changed"
    kv.put("k", "needs the role")
    assert record_of(dest, copy.round())[0].rights is None
    zraft.run("role", "delete", "readers")
    key = NewKey(key="ab" * 32, role="client", label="laptop", for_ms=DAY_MS)
    live.cluster.ask("n1", ChangeKeys(add=[key]))
    kv.put("k", "needs the key")
    last = copy.round()
    assert (last.number, copy.endings) == (3, [])

    earlier, now = fetch(dest, before_us=1000 * last.time_ms), fetch(dest)
    assert ("readers" in earlier.users.roles, earlier.keys.find(b"\xab" * 32)) == (True, None)
    assert "readers" not in now.users.roles
    assert now.keys.find(b"\xab" * 32).until_ms <= now.meta.log_time_ms + DAY_MS


def test_rule_5_waits_for_a_node_that_lags(live, copy, monkeypatch):
    ask_all, lags = ClusterView.ask_all, [1]

    def lagging(view, names, request, **options):
        replies = ask_all(view, names, request, **options)
        if isinstance(request, GetRights) and lags:
            replies["n1"] = msgspec.structs.replace(replies["n1"], index=lags.pop())
        return replies

    monkeypatch.setattr(ClusterView, "ask_all", lagging)
    InProcessShell(live).run("role", "add", "late")
    assert (copy.round().number, copy.endings, lags) == (1, [], [])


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


@pytest.mark.thorough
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

    owner, name = (full_backup, "write_cluster_backup") if is_full else (type(kv), "entry")
    monkeypatch.setattr(owner, name, after_a_mistake(getattr(owner, name)))
    copy.round(DAY_MS if is_full else 10_000)
    assert b"customers" not in values(dest)
    assert values(dest, before_us=times_us[0])[b"customers"] == b"all"


@pytest.mark.parametrize("is_full", [False, True])
def test_rule_7_a_state_has_each_write_from_before_its_time(
    kv, copy, dest, time, monkeypatch, is_full
):
    times_us = []

    def before_a_write(function):
        def call(*arguments, **options):
            result = function(*arguments, **options)
            if not times_us:
                kv.put("order", "paid")
                times_us.append(clock.wall_time_ns() // 1000 + 1000 * time.ahead_ms)
                time.advance(5_000)
            return result

        return call

    owner, name = (full_backup, "write_cluster_backup") if is_full else (type(kv), "entry")
    kv.put("order", "open")
    monkeypatch.setattr(owner, name, before_a_write(getattr(owner, name)))
    if is_full:  # as if the follower was lost before the new chain's first record
        (dest / copy.round(DAY_MS).path).unlink()
        shutil.rmtree(dest / copy.first.chain)
    else:
        copy.round()
    found, (listed,) = fetch(dest), list_chains(copy.destination).chains
    assert (b"order", b"open") in [row[:2] for row in found.items]
    assert parse_time_us(found.result.time, 0) < times_us[0]
    assert listed.last_time == found.result.time
    assert min(listed.age_ms, found.result.age_ms) >= 5_000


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
    lease, ask = kv.entry("busy").item.lease, changes.ClusterReader.followed_status
    monkeypatch.setattr(
        changes.ClusterReader, "followed_status", lambda *a: (meanwhile(kv), ask(*a))[1]
    )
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
            patch.setattr(full_backup, "write_cluster_backup", no_room)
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
    with pytest.raises(NotFound, match="the oldest was finished"):
        fetch(dest, before_us=1000 * copy.first.time_ms)


@pytest.mark.thorough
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
        assert copy.report.warnings == []
        assert copy.round().cluster_id != copy.first.cluster_id
        assert "also has backups of another cluster" in copy.report.warnings[0]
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
        with monkeypatch.context() as patch:
            put = Folder.put
            patch.setattr(Folder, "put", lambda *a: (put(*a), time.advance(600_000)))
            copy.round()
    assert announced[2].age_ms >= 600_000, "it has the age of the state, not of the upload"


def test_rule_14_a_record_is_not_announced_to_the_next_cluster(kv, copy, monkeypatch):
    def of_another_cluster(*arguments):
        view = open_view(*arguments)
        view.file = msgspec.structs.replace(view.file, cluster_id="f" * 16)
        return view

    kv.put("k", "late")
    open_view, announced = ClusterView.open, []
    monkeypatch.setattr(ClusterView, "open", of_another_cluster)
    monkeypatch.setattr(follow, "announce_backup", lambda *arguments: announced.append(arguments))
    assert (copy.round(600_000).number, announced) == (1, [])


def test_the_status_names_a_copy_that_has_stopped(live, copy, monkeypatch):
    def problems():
        return [one.text for one in live.cluster.problems() if one.code == "copy-old"]

    assert problems() == []
    with monkeypatch.context() as patch:
        patch.setattr(last_backup, "_wall_ms", lambda: clock.wall_time_ns() // 10**6 - 420_000)
        last_backup.record_backup(live.directory, RecordBackup(1, 0, 10_000))
    InProcessShell(live).run("backup", "save", str(copy.destination.name) + ".zbak")
    assert problems()[0].startswith("the continuous copy is 7m")
    copy.round(60_000)
    assert problems() == []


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


@pytest.mark.parametrize("is_full", [False, True])
def test_expired_chains_make_room_in_a_full_destination(live, kv, dest, time, monkeypatch, is_full):
    def put_if_room(self, path, content):
        if any((dest / name).exists() for name in expired):
            raise StorageError("no room") from OSError(errno.ENOSPC, "")
        put(self, path, content)

    with driven(live, dest, time, keep_ms=0) as keeper:
        *expired, newest = [keeper.first.chain, *(keeper.round(DAY_MS).chain for _ in range(2))]
    put = Folder.put
    if is_full:
        monkeypatch.setattr(Folder, "put", put_if_room)
        time.advance(20 * DAY_MS)
    with driven(live, dest, time, full_every_ms=100 * DAY_MS) as copy:
        monkeypatch.setattr(Folder, "put", put_if_room)
        kv.put("k", "needs room")
        copy.round(20 * DAY_MS)
    left = {chain.last.chain for chain in copy.chains()}
    assert left == {copy.first.chain, newest}
    assert_is_current(live, dest)


@pytest.mark.parametrize(
    ("why", "counts"),
    [("SlowDown: busy", [5, 5, 5]), ("XMinioAdminBucketQuotaExceeded: full", [3, 2, 2])],
)
def test_rule_13_failed_uploads_and_a_wrong_clock_spare_an_earlier_chain(
    live, kv, dest, time, monkeypatch, why, counts
):
    def refuse(*_):
        raise StorageError("cannot write", why=why)

    with driven(live, dest, time, keep_ms=0) as keeper:
        for _ in range(3):
            keeper.round(DAY_MS)
    with driven(live, dest, time, full_every_ms=2000 * DAY_MS) as copy:
        monkeypatch.setattr(Folder, "put", refuse)
        for count in counts:
            with pytest.raises(StorageError):
                copy.round(365 * DAY_MS)
            assert len(copy.chains()) == count


@pytest.mark.parametrize("number", [1, 3])
def test_a_failed_fetch_keeps_what_it_has_got(live, kv, copy, dest, monkeypatch, number):
    def get_some(self, path):
        if (found := int(path.partition("/")[2][:8])) not in readable:
            raise StorageError(f"no answer for {found}")
        yield from get(self, path)

    for value in "1234":
        kv.put(f"k/{value}", value, ttl=9_000)
        InProcessShell(live).run("role", "add", f"role{number}-{value}")
        copy.round()
    get, readable = Folder.get, range(number)
    monkeypatch.setattr(Folder, "get", get_some)
    with pytest.raises(StorageError, match=f"no answer for {number}"):
        fetch(dest)
    (kept,) = dest.parent.glob("*.partial")
    verify_backup(kept)

    readable = range(number, 5)
    assert_is_current(live, dest)
    assert not kept.exists()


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
