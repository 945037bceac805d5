"""One node alone gives the blocks of a snapshot. They are never those of another history."""

import shutil
import sqlite3
from contextlib import ExitStack, closing

import pytest

import zraft
from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import NAME, home
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.cluster import SharedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

ROWS = 600  # one in each block
FILL = (
    "CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n"
    f" LIMIT {ROWS}) SELECT 'saved' AS v, zeroblob(3000) AS pad FROM n"
)


@pytest.fixture
def place():
    with home() as made:
        yield made


@pytest.fixture
def connect(place, monkeypatch):
    """Each connection has an empty cache."""
    monkeypatch.setenv("XDG_CACHE_HOME", "/dev/null")  # or they would share the host's file
    with ExitStack() as stack:

        def connect(cluster=NAME):
            client = stack.enter_context(zraft.Client(cluster, environ=place.environ, timeout=5))
            db = open_in(SharedCluster(client), "db", isolation_level=None)
            return stack.enter_context(closing(db))

        yield connect


def run(place, *words):
    done = run_in_process([*map(str, words)], place.environ | {"ZRAFT_CLUSTER": NAME})
    assert done.returncode == 0, done.stderr


def count_of(db, value, first=1, last=ROWS):
    sql = "SELECT count(*) FROM t WHERE rowid BETWEEN ? AND ? AND v = ?"
    return db.execute(sql, (first, last, value)).fetchone()[0]


def begin_reading(db):
    db.execute("BEGIN")
    assert count_of(db, "later", 1, 1) == 1
    return db


def test_a_snapshot_outlasts_each_member_and_later_commits(place, connect):
    place.up(3)
    writer = connect()
    writer.executescript(f"{FILL}; UPDATE t SET v = 'later'")
    reader = begin_reading(connect())
    writer.execute("UPDATE t SET v = 'newer'")
    for first, node in zip(range(1, ROWS, 200), ["n1", "n2", "n3"], strict=True):
        run(place, "node", "kill", node)
        assert count_of(reader, "later", first, first + 199) == 200
        assert count_of(connect(), "newer") == ROWS
        run(place, "node", "start", node)


@pytest.mark.parametrize("way", ["restore", "recovery"])
def test_a_snapshot_gets_no_block_of_a_cluster_that_has_gone_back(place, connect, way):
    place.up(1)
    writer, saved = connect(), place.base / "saved"
    writer.execute(FILL)
    if way == "restore":
        run(place, "backup", "save", saved)
    else:
        run(place, "node", "stop", "n1")
        shutil.copytree(place.directory / "n1", saved, ignore=shutil.ignore_patterns("*.sock"))
        run(place, "node", "start", "n1")
    writer.execute("UPDATE t SET v = 'later'")
    reader, warm_reader = begin_reading(connect()), begin_reading(writer)
    run(place, "cluster", "down", "--purge", "--yes")
    if way == "restore":
        run(place, "backup", "restore", saved, "-n", "1", "--yes")
    else:
        run(place, "doctor", saved, "--new-cluster", NAME, "-n", "1", "--accept-loss")
    assert count_of(connect(), "saved") == ROWS
    connect().execute("UPDATE t SET v = 'other'")
    assert count_of(connect(), "other") == ROWS
    with pytest.raises(sqlite3.OperationalError, match="restored"):
        count_of(reader, "later")
    assert count_of(warm_reader, "later") == ROWS
