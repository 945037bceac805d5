"""A backup has no deleted row of `zraft.sqlite`, and the records after it give a sound database."""

import os
import random
import re
import zlib
from contextlib import closing
from itertools import chain, repeat

import apsw
import pytest

from tests.support.sqlite_bench import KEYS, Site, site
from zraft.cluster.backup.fold import Changes, Fold, store_reader
from zraft.cluster.backup.scrubbing import Purpose, Scrubber
from zraft.core.model import SnapshotMeta
from zraft.machine.sections import MACHINE
from zraft.sqlite.store import writer
from zraft.sqlite.store.layout import State

__all__ = ["site"]

META = SnapshotMeta(1, 1, None, 0, 0)
TABLES = """
    CREATE TABLE a (k INTEGER PRIMARY KEY, v);
    CREATE TABLE b (k PRIMARY KEY, v) WITHOUT ROWID;
    CREATE INDEX a_v ON a (v);
"""
SEEDS = range(*map(int, os.environ.get("ZRAFT_TEST_SEEDS", "0:4").split(":")))


def sections_of(store):
    return [*zip(repeat(MACHINE), store.snapshot())]


def rows_in(sections):
    return {row[0]: row for row in chain.from_iterable(store_reader(sections).items())}


def folded(sections, changes=None, *, is_final):
    purpose = Purpose.FINAL if is_final else Purpose.CHAIN
    fold = Fold(META, lambda: sections, changes, purpose=purpose)
    assert fold.warnings == []
    return [*fold.sections(sections)]


def changes_between(earlier, later):
    """Return what records would have: each key that was put or deleted, whatever its value."""
    old, new, revision = rows_in(earlier), rows_in(later), store_reader(later).header.revision
    rows = dict.fromkeys(old.keys() - new.keys())
    rows |= {key: row for key, row in new.items() if key not in old or old[key][3] != row[3]}
    return Changes(revision, rows, {row[5]: 1_000 for row in new.values()})


def blocks_in(sections):
    rows = rows_in(sections).values()
    return {
        row[0]: zlib.decompress(row[1]) for row in rows if row[0].startswith(KEYS.prefix + b"b")
    }


def marks_in(pieces):
    return {mark for piece in pieces for mark in re.findall(rb"<\d{5}>", piece)}


def content(db):
    return [db.execute(f"SELECT * FROM {table} ORDER BY k").fetchall() for table in "ab"]


def marks_of(rows):
    return marks_in([repr(rows).encode()])


def restored_content(sections):
    """Return the rows of a restored store, whose first writer has finished or undone a commit."""
    with closing(Site()) as new:
        new.bench.store.restore(chunk for _, chunk in sections)
        found = content(db := new.connect())
        new.bench.pass_time(3_600_000)  # the lost writer's lease ends
        db.execute("CREATE TABLE more AS SELECT zeroblob(30000)")
        assert new.rows("SELECT count(*) FROM more") == [(1,)]
        assert content(db) == found
        return found


def transactions(chance, page_bytes):
    """Yield scripts. Some insert the same rows again, so that pages get their old bytes back."""
    inserts = []
    for number in range(16):
        table = chance.choice("ab")
        if number < 3 or chance.random() < 0.4:
            rows = []
            for _ in range(chance.choice([1, 5, 30]) if number else 60):
                length = chance.choice([40, 60, 200, page_bytes // 3, page_bytes + 9000])
                mark, length = (
                    f"<{chance.randrange(10**5):05}>",
                    chance.randint(length // 2, length),
                )
                value = (
                    f"substr(replace(printf('%.*c', {length}, 'x'), 'x', '{mark}'), 1, {length})"
                )
                rows.append(f"({chance.randrange(100)}, {value})")
            inserts.append(f"INSERT OR REPLACE INTO {table} VALUES {', '.join(rows)}")
            yield inserts[-1]
        else:
            yield chance.choice(
                [
                    f"DELETE FROM {table} WHERE k % 3 = {chance.randrange(3)}",
                    f"DELETE FROM {table} WHERE k > {chance.randrange(100)}",
                    f"DELETE FROM {table}",
                    f"UPDATE {table} SET v = substr(v, 1, length(v) - {chance.randrange(4)})",
                    inserts[-1],
                    chance.choice(inserts),
                    chance.choice(["VACUUM", "PRAGMA incremental_vacuum"]),
                ]
            )


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_backup_and_its_records_give_the_rows_of_a_plain_file_and_no_others(
    site, monkeypatch, seed
):
    chance, page_bytes = random.Random(seed), [4096, 512, 4096, 16384][seed % 4]
    monkeypatch.setattr(writer, "BATCH_BLOCKS", 16)  # so that many commits are large
    db, plain = site.connect(), apsw.Connection("")
    db.executescript(f"""
        PRAGMA secure_delete = {chance.choice(["OFF", "FAST"])};
        PRAGMA page_size = {page_bytes}; PRAGMA auto_vacuum = {chance.choice([0, 0, 1, 2])};
        VACUUM; {TABLES}
    """)
    plain.execute(TABLES)
    states, rows_after = [], {site.head().commit: content(plain)}
    site.bench.before_request = lambda _, is_write: (
        is_write and states.append(sections_of(site.bench.store))
    )
    for script in transactions(chance, page_bytes):
        db.executescript(script)
        plain.execute(script).fetchall()
        rows_after[site.head().commit] = content(plain)
    states.append(sections_of(site.bench.store))
    plain.close()

    def head(state):
        value = rows_in(state)[KEYS.head][1]
        return value[1], rows_after[int.from_bytes(value[10:18])]

    for wanted in State:
        places = [at for at, state in enumerate(states) if head(state)[0] == wanted]
        for at in set(chance.choices(places, k=2)):
            (state, rows), later = head(states[at]), chance.choice(states[at:])
            alone = folded(states[at], is_final=True)
            assert restored_content(alone) == rows
            assert marks_in(blocks_in(alone).values()) <= marks_of(rows)

            full = folded(states[at], is_final=False)
            if state != State.STAGING and page_bytes >= 4096:
                assert marks_in(blocks_in(full).values()) <= marks_of(rows)
            done = next(one for one in states[at:] if head(one)[0] == State.CLEAN)
            for end in (done, later):
                fetched = folded(full, changes_between(states[at], end), is_final=True)
                assert restored_content(fetched) == head(end)[1]
                assert marks_in(blocks_in(fetched).values()) <= marks_of(head(end)[1])


def test_a_free_page_that_gets_its_old_bytes_back_reaches_the_records(site):
    """Otherwise the zeros of the full backup would stay in a page that is in use."""
    db, insert = site.connect(), "INSERT INTO t VALUES (printf('%.*c', 40000, 'x'))"
    delete = "DELETE FROM t WHERE v != 0"
    db.executescript(f"{insert}; {delete}; {insert}; {delete}")
    full = folded(before := sections_of(site.bench.store), is_final=False)
    db.execute(insert)
    after = sections_of(site.bench.store)
    fetched = folded(full, changes_between(before, after), is_final=True)
    assert blocks_in(full) != blocks_in(before)
    assert blocks_in(fetched) == blocks_in(folded(after, is_final=True))


def test_only_a_final_backup_erases_free_pages_in_block_0(site):
    """A commit that leaves this block as it was does not put it."""
    site.connect().executescript("""
        PRAGMA page_size = 512; VACUUM;
        INSERT INTO t VALUES (printf('%.*c', 2000, 'x')); DELETE FROM t;
    """)
    sections = sections_of(site.bench.store)
    for is_final in (True, False):
        assert (b"xxx" in blocks_in(folded(sections, is_final=is_final))[KEYS.block(0)]) != is_final


def test_a_delete_erases_its_rows_in_the_pages_that_it_writes_and_writes_no_others(site):
    db = site.connect()
    db.executescript("INSERT INTO t VALUES ('a secret'), (printf('%.*c', 400000, 'x'))")
    before = sections_of(site.bench.store)
    db.execute("DELETE FROM t WHERE v != 0")
    after = sections_of(site.bench.store)
    assert len(changes_between(before, after).rows) < 10
    assert b"secret" not in b"".join(blocks_in(after).values())


def with_block(rows, number, edit):
    key, value, *rest = rows[KEYS.block(number)]
    return {key: (key, zlib.compress(edit(zlib.decompress(value))), *rest)}


def with_trunk_that_frees_an_overflow_page(rows):
    trunk = int.from_bytes(zlib.decompress(rows[KEYS.block(0)][1])[32:36]) - 1
    return with_block(rows, trunk, lambda block: block[:8] + (3).to_bytes(4) + block[12:])


DAMAGE = {
    "no head": lambda rows: {KEYS.head: None},
    "a newer format": lambda rows: {
        KEYS.head: (KEYS.head, b"\2" + rows[KEYS.head][1][1:], *rows[KEYS.head][2:])
    },
    "a missing block": lambda rows: {KEYS.block(2): None},
    "a block that is no zlib": lambda rows: {KEYS.block(2): (KEYS.block(2), b"?", 1, 1, 1, 0)},
    "no header": lambda rows: with_block(rows, 0, lambda block: b"?" + block[1:]),
    "a wrong count": lambda rows: with_block(rows, 0, lambda b: b[:36] + bytes(4) + b[40:]),
    "cells in a gap": lambda rows: with_block(rows, 1, lambda b: b[:5] + b"\x0f\xff" + b[7:]),
    "a free page in use": with_trunk_that_frees_an_overflow_page,
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_database_stays_as_it_is_and_others_are_scrubbed(site, damage):
    site.connect("other").execute("CREATE TABLE t (v)")
    for name in ("db", "other"):
        site.connect(name).executescript("""
            INSERT INTO t VALUES (printf('%.*c', 9000, 'k')), (printf('%.*c', 20000, 'x'));
            DELETE FROM t WHERE v LIKE 'x%';
        """)
    by_key = rows_in(sections_of(site.bench.store))
    rows = sorted(filter(None, (by_key | DAMAGE[damage](by_key)).values()))
    scrubber = Scrubber(lambda: rows, Purpose.FINAL)
    assert {row[0].split(b"/")[1] for row in rows if scrubber.scrubbed(row) != row} == {b"other"}
    assert [warning.split(",")[0] for warning in scrubber.warnings] == [
        'the database "db" is damaged'
    ]
