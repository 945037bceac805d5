"""A large commit writes straight into free pages, and no earlier state notices."""

import zlib

import pytest

from tests.support.sqlite_bench import KEYS, error_of, one
from zraft.sqlite.store import writer
from zraft.sqlite.store.layout import State

INSERT = "INSERT INTO t VALUES (randomblob(900000))"


def free_pages(site, pragmas="PRAGMA secure_delete = ON"):
    db = site.connect()
    db.executescript(f"{pragmas}; CREATE TABLE old AS SELECT zeroblob(1000000); DROP TABLE old")


def stored_bytes(site):
    return sum(map(len, site.items().values()))


def test_each_free_page_is_written_once(site):
    free_pages(site)
    process, size = site.process(), site.head().size
    process.connect().execute(INSERT)
    puts = [key for request in process.requests for key in request.puts]
    assert sum(key.startswith(KEYS.next_blocks) for key in puts) <= 3
    assert 220 < sum(key.startswith(KEYS.blocks) for key in puts) < 225
    assert (site.head().size, site.rows("SELECT length(v) FROM t")) == (size, [(1,), (900000,)])


@pytest.mark.parametrize("page_size", [1024, 4096, 16384])
def test_a_reader_sees_the_old_rows_until_the_commit(site, page_size):
    free_pages(site, f"PRAGMA page_size = {page_size}; VACUUM")
    site.connect().execute("CREATE TABLE kept AS SELECT randomblob(300000) AS v")
    process, before, seen = site.process(), site.rows("SELECT * FROM kept"), []

    def read_then_send(request):
        seen.append(site.rows("SELECT * FROM kept"))
        return request.send()

    process.at(lambda request: request.state == State.OVERLAY, read_then_send)
    # The new row gets pages that this transaction has freed, and others that were free before.
    process.connect().executescript(f"BEGIN; DROP TABLE kept; {INSERT}; COMMIT")
    assert (seen, len(site.rows())) == ([before], 2)


@pytest.mark.parametrize("has_hint", [True, False])
def test_an_old_snapshot_keeps_the_rows_of_pages_that_were_freed_and_used_again(
    site, monkeypatch, has_hint
):
    monkeypatch.setattr(writer, "MAX_HINT_BLOCKS", 4096 if has_hint else 10)
    process = site.process("web1")
    old, new = process.connect(), process.connect()
    new.execute("CREATE TABLE dropped AS SELECT randomblob(900000) AS v")
    before = one(new, "SELECT v FROM dropped")
    old.executescript("BEGIN; SELECT * FROM t")
    new.executescript(f"DROP TABLE dropped; {INSERT}")
    assert one(old, "SELECT v FROM dropped") == before


def test_a_commit_that_fills_the_store_gives_its_room_back(site):
    free_pages(site)
    before = stored_bytes(site)
    site.limit(max_bytes=600_000)
    assert error_of(site.connect().execute, INSERT)[0] == "SQLITE_FULL"
    assert (stored_bytes(site) <= before, site.rows()) == (True, [(0,)])


def test_the_next_writer_erases_what_a_dead_one_has_staged(site):
    free_pages(site)
    process, before = site.process(), stored_bytes(site)
    process.at(lambda request: request.state == State.STAGING, process.cut_off, nth=3)
    error_of(process.connect().execute, INSERT)
    assert stored_bytes(site) > before + 400_000
    site.connect(timeout=20).execute("UPDATE t SET v = 1")
    assert (stored_bytes(site) < before + 1000, site.rows()) == (True, [(1,)])


def test_a_damaged_free_list_does_not_keep_a_dead_writers_state(site):
    """Otherwise an interrupted import over a damaged database could never be repeated."""
    free_pages(site)
    process = site.process()
    process.at(lambda request: request.state == State.STAGING, process.cut_off, nth=3)
    error_of(process.connect().execute, INSERT)
    items = site.items()
    trunk = int.from_bytes(zlib.decompress(items[KEYS.block(0)])[32:36]) - 1
    with site.kv.txn() as t:
        t.then.put(KEYS.block(trunk), b"junk")
        t.then.put(KEYS.head, items[KEYS.head])
    site.process("another host").connect(timeout=20).execute("UPDATE t SET v = 1")
    assert site.head().state == State.CLEAN
