"""Python's logger hears of slow transactions, and of what was slow."""

import logging
import sqlite3

import pytest

from tests.support.sqlite_bench import KEYS, error_of, one

OF_DB = 'a transaction of "db" '


def test_the_holder_and_the_waiter_each_say_what_took_so_long(site, caplog):
    holder, waiter = site.connect(), site.connect(timeout=5)
    holder.execute("BEGIN IMMEDIATE")
    site.later(2500, holder.commit)
    waiter.execute("UPDATE t SET v = 1")
    waiter.execute("UPDATE t SET v = 2")
    assert caplog.record_tuples == [
        ("zraft.sqlite", logging.WARNING, OF_DB + "held the turn to write for 2.5 s"),
        ("zraft.sqlite", logging.WARNING, OF_DB + "waited for the turn to write for 2.5 s"),
    ]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT * FROM t", "fetched blocks for 1.2 s"),
        ("UPDATE t SET v = 1", "held the turn to write for 1.2 s and fetched blocks for 1.2 s"),
    ],
)
def test_slow_reads_of_blocks_are_named(site, caplog, sql, expected):
    process = site.process()
    db = process.connect()

    def delay(request):
        site.bench.pass_time(1200)
        return request.send()

    process.at(lambda request: KEYS.blocks in request.body, delay)
    db.execute(sql).fetchall()
    assert caplog.messages == [OF_DB + expected]


@pytest.mark.parametrize(("begin", "ms"), [("BEGIN", 5000), ("BEGIN IMMEDIATE", 1000)])
def test_a_long_reader_and_a_writer_of_one_second_are_not_slow(site, caplog, begin, ms):
    db = site.connect()
    db.executescript(f"{begin}; SELECT * FROM t")
    site.bench.pass_time(ms)
    db.commit()
    assert caplog.messages == []


def test_a_handler_may_write_slowly_to_the_same_connection_and_fail(site, monkeypatch):
    db = site.connect()

    def write_slowly(value):
        db.execute("BEGIN IMMEDIATE")
        db.execute("INSERT INTO t VALUES (?)", [value])
        site.bench.pass_time(2000)
        db.commit()

    class Handler(logging.Handler):
        def emit(self, record):
            write_slowly(record.levelname)
            raise sqlite3.OperationalError("database is locked")

    monkeypatch.setattr(logging.getLogger("zraft.sqlite"), "handlers", [Handler()])
    write_slowly(1)
    assert one(db, "SELECT group_concat(v) FROM t") == "0,1,WARNING"


def test_a_reader_whose_write_was_refused_does_not_hold_the_turn(site, caplog):
    db = site.connect()
    db.executescript("BEGIN; SELECT * FROM t")
    site.connect().execute("UPDATE t SET v = 1")
    assert error_of(db.execute, "UPDATE t SET v = 2")[0] == "SQLITE_BUSY"
    site.bench.pass_time(2000)
    db.rollback()
    assert caplog.messages == []
