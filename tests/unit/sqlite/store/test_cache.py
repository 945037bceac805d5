"""The processes of a host share their blocks. The numbers are those of the rules of the cache."""

import errno
import os
import random
import struct
import zlib
from contextlib import closing

import pytest

from tests.support.sqlite_bench import KEYS, LARGE, Site, fill, one
from zraft.errors import InvalidCommand
from zraft.machine.kv import txn
from zraft.machine.kv.keyspace import item_hash
from zraft.sqlite.admin.catalog import database_in, summary
from zraft.sqlite.store import block_map, layout, lookup, shared_files, slots, writer
from zraft.sqlite.store.layout import BLOCK_BYTES, State
from zraft.sqlite.store.reader import Reader
from zraft.sqlite.store.slots import FIRST_SLOT, SLOT_BYTES

HOST = "web1"
ROWS = 150
SUM = "SELECT sum(v) FROM wide"
SECRET = b"4111-1111"


@pytest.fixture
def idle(site):
    """A process that has read all rows, and keeps the host's file open."""
    fill(site, ROWS)
    process = site.process(HOST)
    assert one(process.connect(), SUM) == 0
    return process


def files():
    return sorted(shared_files.directory().glob(f"{HOST.encode().hex()}@*"))


def holds(text):
    return any(text in contents(path)[1] for path in files())


def contents(path):
    """Return the start of the place for the map, and the slots."""
    with path.open("rb") as file:
        return file.read(BLOCK_BYTES), (file.seek(FIRST_SLOT), file.read())[1]


def overwrite(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def read_anew(site, sql=SUM):
    """Return what a new process of the host reads, and how many requests for blocks that takes."""
    process = site.process(HOST)
    value = one(process.connect(), sql)
    return value, sum(KEYS.blocks in request.body for request in process.requests)


def lose_hints(site):
    with site.kv.txn() as t:
        t.then.delete_prefix(KEYS.hints)


def test_a_new_process_finds_the_blocks_of_its_host(site, idle):
    assert read_anew(site) == (0, 0)


def test_a_scan_reads_many_slots_at_a_time(site, idle, monkeypatch):
    reads, preadv = [], os.preadv
    monkeypatch.setattr(os, "preadv", lambda *given: reads.append(given) or preadv(*given))
    assert read_anew(site) == (0, 0)
    assert ROWS // lookup.RUN_SLOTS < len(reads) < ROWS // 4


def test_a_slot_that_is_filled_after_a_scan_has_read_ahead_is_found(site, idle):
    (path,), snapshot = files(), idle.cluster.cache.newest("db")
    offset, filled = FIRST_SLOT + 20 * SLOT_BYTES, contents(path)[1][20 * SLOT_BYTES :]
    overwrite(path, offset, bytes(SLOT_BYTES))
    scan = lookup.Lookup(snapshot.map, snapshot.version)
    assert all(map(scan.get, range(10, 20)))
    overwrite(path, offset, filled)
    assert scan.get(20) == filled[:BLOCK_BYTES]


def test_a_new_process_finds_what_its_host_has_committed(site, monkeypatch):
    monkeypatch.setattr(writer, "MAX_HINT_BLOCKS", 130)  # only the saved map can tell of it
    fill(site, ROWS, host=HOST)
    assert (site.kv.count(KEYS.hints), read_anew(site)) == (0, (0, 0))


def test_rule_1_hints_lead_from_the_saved_map_to_the_head(site, idle):
    for row in 7, 100:
        site.connect().execute("UPDATE wide SET v = 1 WHERE rowid = ?", [row])
    assert read_anew(site) == (2, 2)


def test_a_large_commit_leaves_a_hint_too(site, idle):
    db = idle.connect()
    site.connect().execute(f"CREATE TABLE uploads AS SELECT {LARGE}")
    idle.kinds()
    assert one(db, SUM) == 0
    assert len(idle.requests) < 5
    assert not any(request.lists_hashes for request in idle.requests)


def test_a_process_that_has_missed_more_than_a_page_of_hints_takes_the_saved_map(
    site, idle, monkeypatch
):
    db, writing = idle.connect(), site.connect()
    monkeypatch.setattr(txn, "MAX_PAGE_ITEMS", 5)
    for _ in range(12):
        writing.execute("UPDATE wide SET v = v + 1 WHERE rowid = 7")
    idle.kinds()
    assert one(db, SUM) == 12
    assert sum(KEYS.blocks in request.body for request in idle.requests) <= 3


def test_a_larger_database_keeps_more_hints(site, monkeypatch):
    for module in layout, writer:
        monkeypatch.setattr(module, "KEPT_HINTS", 4)
    db, counts = site.connect(), []
    for sql in f"UPDATE t SET v = {LARGE}", "UPDATE t SET v = 0; VACUUM":
        db.executescript(sql)
        for version in range(12):
            db.execute(f"PRAGMA user_version = {version + 1}")
        counts.append(site.kv.count(KEYS.hints))
    assert counts == [148 // layout.BLOCKS_PER_KEPT_HINT, 4]


def test_after_a_gap_one_listing_proves_the_blocks_that_have_not_changed(site, idle):
    site.connect().execute("UPDATE wide SET v = 1 WHERE rowid = 7")
    lose_hints(site)
    assert read_anew(site) == (1, 2)
    assert read_anew(site) == (1, 0)


def test_a_scan_does_not_read_ahead_over_blocks_that_the_host_has(site, idle, monkeypatch):
    site.connect().execute("UPDATE wide SET v = 1 WHERE rowid < 6 OR rowid % 20 = 0")
    fetched = []
    monkeypatch.setattr(slots.Slots, "put", lambda _, blocks, *__: fetched.extend(blocks))
    assert read_anew(site)[0] == 12
    assert 12 <= len(fetched) < 40


@pytest.mark.parametrize("refuses", ["stale", "all"], ids=["behind", "0.15.0"])
def test_a_node_that_refuses_the_listing_fails_no_query(site, idle, refuses):
    site.connect().execute("UPDATE wide SET v = 1 WHERE rowid = 7")
    lose_hints(site)
    process = site.process(HOST)

    def refuse(request):
        if request.lists_hashes and (request.is_stale or refuses == "all"):
            raise InvalidCommand("refused")
        return request.send()

    process.intercept = refuse
    assert one(process.connect(), SUM) == 1
    assert sum(request.lists_hashes for request in process.requests) == 2


def test_the_file_has_the_format_of_the_manual(site, idle):
    (path,), head = files(), site.head()
    assert path.name == f"{HOST.encode().hex()}@db@{head.birth.hex()}.1.cache"
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    start, stored = contents(path)
    commit_id, commit, _known, length, checksum = struct.unpack_from("<8sQQQI", start)
    assert (commit_id, commit, length) == (head.id, head.commit, head.block_count)
    assert checksum == zlib.crc32(start[:32])
    *hashes, checksum = struct.unpack_from(f"<{length}QI", start, 36)
    assert checksum == zlib.crc32(start[:32] + start[36 : 36 + 8 * length])
    item = site.kv.entry(KEYS.block(9)).item
    block, *tag, checksum = struct.unpack_from("<4096sQQI", stored, 9 * 4116)
    assert (block, tag) == (zlib.decompress(item.value), [hashes[9], head.commit])
    assert hashes[9] == item_hash(item.key, item.value, item.mod_revision)
    assert checksum == zlib.crc32(stored[9 * 4116 : 10 * 4116 - 4])


def test_rule_2_a_late_writer_of_an_old_block_causes_a_miss(site, idle):
    (path,) = files()
    _, before = contents(path)
    idle.connect().execute("UPDATE wide SET v = 1")
    overwrite(path, FIRST_SLOT, before)
    assert (one(idle.connect(), SUM), read_anew(site)[0]) == (ROWS, ROWS)


@pytest.mark.parametrize("has_hints", [True, False], ids=["hints", "gap"])
@pytest.mark.parametrize("rows", [1, ROWS], ids=["small", "large"])
def test_rules_2_and_4_disks_that_were_put_back_repeat_revisions_in_vain(site, has_hints, rows):
    fill(site, ROWS)
    with closing(Site()) as first, closing(Site()) as second:
        for value, copy in enumerate((first, second), 2):
            for key, stored in site.items().items():
                copy.kv.put(key, stored)
            if value == 2:
                assert read_anew(copy)[0] == 0  # this saves a map of what both have in common
            copy.connect().execute("UPDATE wide SET v = ? WHERE rowid <= ?", [value, rows])
            if not has_hints:
                lose_hints(copy)
            assert read_anew(copy)[0] == value * rows
        assert first.head().modified == second.head().modified
        assert read_anew(first)[0] == 2 * rows


@pytest.mark.parametrize("is_same_process", [True, False])
@pytest.mark.parametrize("rows", [1, ROWS], ids=["small", "large"])
def test_rule_3_snapshots_of_one_host_do_not_get_each_others_blocks(
    site, idle, is_same_process, rows
):
    old, process = idle.connect(), idle if is_same_process else site.process(HOST)
    old.executescript("PRAGMA cache_size = 1; BEGIN; SELECT * FROM t")
    process.connect().execute("UPDATE wide SET v = 1 WHERE rowid <= ?", [rows])
    for _ in range(2):
        assert (one(process.connect(), SUM), one(old, SUM)) == (rows, 0)


def test_rule_3_an_old_snapshot_does_not_get_a_block_that_was_staged_before_it(site, idle):
    process, old, new, seen = site.process(), idle.connect(), idle.connect(), []

    def begin(request):
        answer = request.send()
        old.executescript("BEGIN; SELECT * FROM t")
        process.at(lambda request: request.state == State.OVERLAY, read)
        return answer

    def read(request):
        answer = request.send()
        seen.extend(one(db, SUM) for db in (new, old))
        return answer

    process.at(lambda request: request.state == State.STAGING, begin, nth=2)
    process.connect().execute("UPDATE wide SET v = 1")
    assert seen == [ROWS, 0]


def test_rule_4_a_saved_map_without_hints_is_replaced(site, idle, monkeypatch):
    monkeypatch.setattr(slots.Slots, "erase_older", lambda *_, **__: None)
    site.connect().execute("UPDATE wide SET v = 1 WHERE rowid = 7")
    site.kv.delete(KEYS.hint(site.head().commit))
    site.connect().execute("UPDATE wide SET v = 1 WHERE rowid = 8")
    assert (read_anew(site)[0], read_anew(site)) == (2, (2, 0))


def test_rule_5_a_listing_proves_nothing_that_is_newer_than_the_snapshot(site, idle):
    lose_hints(site)
    overwrite(*files(), 0, b"no map")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(block_map.BlockMap, "is_in_doubt", lambda *_: False)  # no listing yet
        old = site.process(HOST).connect()
        old.executescript("BEGIN; SELECT * FROM t")
    idle.connect().execute("UPDATE wide SET v = 1")
    assert one(old, SUM) == 0


def test_rule_5_a_listing_proves_nothing_that_an_overlay_hides(site, idle, monkeypatch):
    monkeypatch.setattr(writer, "MAX_HINT_BLOCKS", 0)
    process, seen = site.process(), []

    def read(request):
        answer = request.send()
        seen.append(read_anew(site)[0])
        return answer

    process.at(lambda request: request.state == State.OVERLAY, read)
    process.connect().execute("UPDATE wide SET v = 1")
    assert seen == [ROWS]


@pytest.mark.parametrize("seed", range(3))
def test_rule_6_a_torn_file_causes_only_misses(site, idle, seed):
    (path,), rng = files(), random.Random(seed)
    before = contents(path)
    idle.connect().execute("UPDATE wide SET v = 1")
    for start, old, size in zip((0, FIRST_SLOT), before, (64, 512), strict=True):
        for at in rng.sample(range(size, len(old), size), len(old) // size // 4):
            overwrite(path, start + at, old[at : at + size])
    os.truncate(path, FIRST_SLOT + rng.randrange(100 * SLOT_BYTES, ROWS * SLOT_BYTES))
    assert (read_anew(site)[0], one(idle.connect(), SUM)) == (ROWS, ROWS)


def test_rule_6_a_saved_map_with_an_entry_of_an_earlier_one_is_refused(site, idle):
    (path,) = files()
    old_map, old_slots = contents(path)
    idle.connect().execute("UPDATE wide SET v = 1")
    overwrite(path, 36, old_map[36:1000])
    overwrite(path, FIRST_SLOT, old_slots)
    assert read_anew(site)[0] == ROWS


@pytest.mark.parametrize(
    "call",
    [
        "os.open",
        "os.pread",
        "os.preadv",
        "os.pwritev",
        "os.fstatvfs",
        "os.ftruncate",
        "fcntl.flock",
    ],
)
def test_rule_7_a_failing_disk_fails_no_query(site, call):
    def fail(*_, **__):
        raise OSError(errno.EIO, os.strerror(errno.EIO), "the file")

    fill(site, ROWS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(call, fail)
        db = site.process(HOST).connect()
        db.executescript("UPDATE wide SET v = 2; DELETE FROM wide WHERE rowid > 10; VACUUM")
        assert (one(db, SUM), read_anew(site)[0]) == (20, 20)


def test_rule_7_without_a_directory_a_process_keeps_a_bounded_cache(site, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", os.devnull)
    monkeypatch.setattr(slots, "MAX_MEMORY_BYTES", 200 * BLOCK_BYTES)
    process = site.process()
    for name in "abc":
        process.connect(name).execute(f"CREATE TABLE t AS SELECT {LARGE} AS v")
    assert 140 < len(process.cluster.cache._memory) <= 200
    process.kinds()
    assert (len(one(process.connect("c"))), len(process.kinds()) < 4) == (600000, True)
    assert one(process.connect("a")) == one(site.connect("a"))


def test_rule_7_the_file_leaves_room_on_its_disk_and_gives_it_back(site, idle, monkeypatch):
    (path,), db = files(), idle.connect()
    size, disk = path.stat().st_size, os.statvfs(path)
    for share, expected in (1.5, size), (3, 0):
        monkeypatch.setattr(slots, "SPARE_BYTES", share * disk.f_bavail * disk.f_frsize)
        db.execute("INSERT INTO wide VALUES (1, zeroblob(3000))")
        assert path.stat().st_size == expected
    assert one(db, SUM) == 2


def test_rule_8_the_file_ends_with_the_last_process(site, idle):
    other = site.process(HOST)
    one(other.connect())
    idle.cluster.cache.close()
    assert len(files()) == 1
    other.cluster.cache.close()
    assert files() == []


def test_rule_8_what_a_killed_process_has_left_is_deleted_unread(site, idle):
    (path,) = files()
    left = contents(path)
    idle.cluster.cache.close()
    for one_path in path, path.with_name(f"{HOST.encode().hex()}@other@00.1.cache"):
        one_path.touch(0o600)
        overwrite(one_path, 0, left[0])
        overwrite(one_path, FIRST_SLOT, left[1])
    value, requests = read_anew(site)
    assert (value, requests > 3, files()) == (0, True, [path])


def test_a_process_opens_only_so_many_files(site, monkeypatch):
    process = site.process(HOST)
    monkeypatch.setattr(shared_files, "MAX_FILES", len(shared_files._all_open()) + 2)
    for name in "abcd":
        process.connect(name).execute("CREATE TABLE t AS SELECT 1 AS v")
    assert (len(files()), one(process.connect("d"))) == (2, 1)


@pytest.mark.parametrize(
    "kind", ["link", "readable", pytest.param("foreign", marks=pytest.mark.needs("root"))]
)
def test_rule_9_a_file_that_others_could_use_gets_no_rows(site, idle, tmp_path, kind):
    (path,) = files()
    target = path
    if kind == "link":
        (target := path.rename(tmp_path / "elsewhere")).touch()
        path.symlink_to(target)
    elif kind == "readable":
        path.chmod(0o644)
    else:
        os.chown(path, 65534, 65534)
    db = site.process(HOST).connect()
    db.execute("UPDATE t SET v = ?", [SECRET])
    assert (one(db), SECRET in contents(target)[1]) == (SECRET, False)


@pytest.fixture
def secret(site, idle):
    """A connection of the host, after it has read a row that another host can delete."""
    db = idle.connect()
    site.connect().execute("CREATE TABLE cards AS SELECT ? AS v", [SECRET])
    assert (one(db, "SELECT v FROM cards"), holds(SECRET)) == (SECRET, True)
    return db


@pytest.mark.parametrize(
    "sql", ["PRAGMA secure_delete = ON; DELETE FROM cards", "DROP TABLE cards; VACUUM"]
)
def test_rule_10_a_hint_erases_deleted_rows(site, secret, sql):
    site.connect().executescript(sql)
    one(secret)
    assert not holds(SECRET)


def test_rule_10_a_sweep_erases_the_rows_that_were_deleted_in_a_gap(site, secret, monkeypatch):
    monkeypatch.setattr(block_map, "SWEEP_AFTER_GAP", 3)
    site.connect().executescript("PRAGMA secure_delete = ON; DELETE FROM cards")
    lose_hints(site)
    for _ in range(3):
        assert holds(SECRET)
        one(secret)
    assert (holds(SECRET), read_anew(site)[1] < 2) == (False, True)


def test_rule_10_the_sweep_slows_down_once_it_has_checked_all_slots(site, idle, monkeypatch):
    monkeypatch.setattr(block_map, "SWEEP_AFTER_GAP", 1)
    db = idle.connect()
    site.connect().execute("UPDATE wide SET v = 1 WHERE rowid = 7")
    lose_hints(site)
    one(db)
    idle.requests.clear()
    one(db)
    assert idle.kinds() == ["read"]


def test_rule_10_a_sweep_erases_the_rows_of_a_late_writer(site, secret, monkeypatch):
    (path,) = files()
    late = contents(path)[1]
    site.connect().executescript("PRAGMA secure_delete = ON; DELETE FROM cards")
    one(secret)
    overwrite(path, FIRST_SLOT, late)
    monkeypatch.setattr(block_map, "SWEEP_AFTER_TRANSACTIONS", 1)
    one(secret)
    assert not holds(SECRET)


@pytest.mark.parametrize("how", ["dropped here", "dropped elsewhere", "replaced"])
@pytest.mark.usefixtures("secret")
def test_rule_10_a_database_that_is_gone_is_erased_for_idle_processes_too(site, how):
    database_in(site.process(HOST if how == "dropped here" else None), "db").drop()
    if how == "replaced":
        site.connect().execute("CREATE TABLE t (v)")
    if how != "dropped here":
        site.process(HOST).connect()
    assert not holds(SECRET)


def test_rule_11_the_file_hides_no_damage_from_the_list(site, idle):
    site.kv.delete(KEYS.block(0))
    assert summary(database_in(site.process(HOST), "db")).state == "damaged"


def test_each_snapshot_gets_its_own_header_from_memory(site, monkeypatch):
    process = site.process(HOST)
    db, database = process.connect(), database_in(process, "db")
    readers = []
    for number in range(3):
        db.execute(f"PRAGMA user_version = {number + 1}")
        readers.append(Reader(database, database.read_snapshot()))
    for number in 0, 2, 1, 0, 2:
        assert readers[number].header()[60:64] == (number + 1).to_bytes(4)
    assert one(db) == 0
    monkeypatch.delattr(slots.Slots, "read_into")
    assert one(db) == 0


def test_a_new_database_inherits_no_settings_from_one_that_its_host_has_dropped(site, idle):
    database_in(site.process(HOST), "db").drop()
    db = idle.connect()
    db.executescript("PRAGMA page_size = 8192; PRAGMA auto_vacuum = FULL; CREATE TABLE u (w)")
    assert (one(db, "PRAGMA page_size"), one(db, "PRAGMA auto_vacuum")) == (8192, 1)
