"""A damaged, dropped or half-imported database gives an error, and no wrong rows."""

import zlib

import pytest

from tests.support.sqlite_bench import KEYS, error_of, one
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import encode_head

CORRUPT = "SQLITE_CORRUPT"


def read_anew(site):
    return one(site.connect())


def test_rule_2_a_block_that_is_newer_than_the_head_is_refused(site):
    old = site.kv[KEYS.block(1)]
    site.connect().execute("UPDATE t SET v = 1")
    site.kv.put(KEYS.block(1), old)
    name, text = error_of(read_anew, site)
    assert (name, "sqlite/db/b/00000001" in text) == (CORRUPT, True)


def test_rule_2_a_missing_block_is_refused(site):
    site.kv.delete(KEYS.block(1))
    assert "is missing" in error_of(read_anew, site)[1]


@pytest.mark.parametrize(
    "damage",
    [
        lambda value: value[:-1] + bytes([value[-1] ^ 1]),
        lambda value: value[:-4],
        lambda value: zlib.compress(zlib.decompress(value)[:-1]),
        lambda value: b"",
    ],
    ids=["checksum", "truncated", "short", "empty"],
)
def test_rule_2_an_undecodable_block_is_refused(site, damage):
    site.kv.put(KEYS.block(1), damage(site.kv[KEYS.block(1)]))
    site.kv.put(KEYS.head, site.kv[KEYS.head])
    name, text = error_of(read_anew, site)
    assert (name, "sqlite/db/b/00000001" in text) == (CORRUPT, True)


def test_rule_3_no_write_succeeds_during_a_kv_import(site):
    db = site.connect()
    db.executescript("CREATE TABLE u (w); INSERT INTO u VALUES (0)")
    exported = sorted(item for item in site.items().items() if item[0] <= KEYS.head)
    db.executescript("UPDATE t SET v = 1; UPDATE u SET w = 1")
    for key, value in exported[:-1]:
        site.kv.put(key, value)
        assert error_of(db.execute, "UPDATE t SET v = v + 1")[0] == CORRUPT
        assert error_of(read_anew, site)[0] == CORRUPT
    site.kv.put(*exported[-1])
    assert one(db, "SELECT v || w FROM t, u") == "00"
    db.execute("UPDATE t SET v = 5")
    assert site.rows() == [(5,)]


def test_rule_3_no_write_succeeds_without_block_0(site):
    db = site.connect()
    assert one(db) == 0
    site.kv.delete(KEYS.block(0))
    assert error_of(db.execute, "UPDATE t SET v = 1")[0] == CORRUPT


def test_rule_4_blocks_without_a_head_are_no_new_database(site):
    site.kv.delete(KEYS.head)
    before = site.items()
    name, text = error_of(lambda: site.connect().execute("SELECT * FROM sqlite_schema"))
    assert (name, "sqlite/db/h is missing" in text) == (CORRUPT, True)
    assert site.items() == before


def test_rule_4_a_database_that_is_created_between_two_reads_is_not_damaged(site):
    process = site.process()

    def create_first(request):
        site.connect("new").execute("CREATE TABLE t AS SELECT 7 AS v")
        return request.send()

    process.at(lambda request: request.kind == "read", create_first, nth=2)
    assert one(process.connect("new")) == 7


def test_rule_5_a_connection_refuses_another_database_of_its_name(site):
    process = site.process()
    old = process.connect()
    assert one(old) == 0
    assert StoredDatabase(site.process().cluster, "db").drop()
    site.connect().executescript("CREATE TABLE secrets (s); INSERT INTO secrets VALUES ('secret')")
    for sql in "SELECT v FROM t", "UPDATE t SET v = 1", "SELECT v FROM t":
        assert error_of(old.execute, sql)[0] == "SQLITE_IOERR_VNODE"
    assert site.turns() == []
    assert one(process.connect(), "SELECT s FROM secrets") == "secret"


def test_a_drop_ends_the_open_transaction(site):
    db = site.connect()
    db.executescript("BEGIN; UPDATE t SET v = 1")
    database = StoredDatabase(site.process().cluster, "db")
    assert database.drop()
    assert error_of(db.commit)[0] == "SQLITE_IOERR"
    assert (site.items(), database.drop()) == ({}, False)


@pytest.mark.parametrize(
    "change",
    [lambda head: b"\2" + head[1:], lambda head: b"\1\3" + head[2:], lambda head: head + b"\0"],
    ids=["format", "state", "length"],
)
def test_rule_16_an_unknown_head_is_refused(site, change):
    db = site.connect()
    site.kv.put(KEYS.head, change(encode_head(site.head())))
    before = site.items()
    for sql in "SELECT v FROM t", "BEGIN IMMEDIATE":
        name, text = error_of(db.execute, sql)
        assert (name, "newer zraft" in text) == ("SQLITE_CANTOPEN", True)
    assert site.items() == before


@pytest.mark.parametrize("hint", [b"", b"x" * 19, b"x" * 20, None])
def test_a_damaged_hint_only_empties_the_cache(site, hint):
    db = site.connect()
    assert one(db) == 0
    site.connect().execute("UPDATE t SET v = 1")
    key = KEYS.hint(site.head().commit)
    site.kv.delete(key) if hint is None else site.kv.put(key, hint)
    assert one(db) == 1
