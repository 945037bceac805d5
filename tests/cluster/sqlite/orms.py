"""What the tests of Django and SQLAlchemy share."""

import sqlite3
from contextlib import closing, contextmanager

import zraft.sqlite
from zraft.sqlite import connecting
from zraft.sqlite.store.database import StoredDatabase


def run_sql(name, sql):
    """Run a statement on a connection of its own, and return its rows."""
    with closing(zraft.sqlite.connect(name, isolation_level=None, timeout=0)) as db:
        return db.execute(sql).fetchall()


def replace_database(name):
    """Put a database whose table `t` has the value "new" in the place of this one."""
    StoredDatabase(connecting.shared_cluster(None), name).drop()
    run_sql(name, "CREATE TABLE t AS SELECT 'new' AS v")


def is_turn_taken(name):
    try:
        run_sql(name, "BEGIN IMMEDIATE")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorname != "SQLITE_BUSY":
            raise
        return True
    return False


@contextmanager
def another_writer(name):
    """Hold the writer's turn."""
    with closing(zraft.sqlite.connect(name)) as db:
        db.execute("BEGIN IMMEDIATE")
        yield db
