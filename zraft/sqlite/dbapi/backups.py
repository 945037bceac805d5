"""Copies from one connection to another."""

import sqlite3
from collections.abc import Callable
from contextlib import closing

import apsw

from zraft.sqlite.dbapi.handle import Handle
from zraft.sqlite.file_controls import WILL_WRITE

Progress = Callable[[int, int, int], object]
"""Takes SQLite's status, the number of pages that remain, and that of all pages."""


def copy(source: Handle, name: str, target: Handle, pages: int, progress: Progress | None) -> None:
    """Copy a database into another connection of ours, in steps of so many pages."""

    def report(is_done: bool, remaining: int, total: int) -> None:
        assert progress is not None
        progress(apsw.SQLITE_DONE if is_done else apsw.SQLITE_OK, remaining, total)

    def take_steps(backup: apsw.Backup) -> None:
        while not backup.step(pages):
            if progress is not None:  # a statement on the target would commit half a copy
                source.reentry.run(report, False, backup.remaining, backup.page_count)

    def run() -> None:
        try:
            target.db.file_control("main", WILL_WRITE, 1)
            with target.db.backup("main", source.db, name) as backup:
                take_steps(backup)  # Ctrl-C could skip this `with` from a loop here; see `Mutex`
                if progress is not None:
                    source.reentry.run(target.reentry.run, report, True, 0, backup.page_count)
        finally:
            target.db.file_control("main", WILL_WRITE, 0)

    source.call(lambda: target.call(run))


def copy_to_sqlite3(
    source: Handle,
    name: str,
    target: sqlite3.Connection,
    pages: int,
    progress: Progress | None,
    sleep: float,
) -> None:
    """Copy a database through memory, because `sqlite3` has its own copy of the library."""
    with closing(sqlite3.connect(":memory:")) as between:
        between.deserialize(source.call(serialize, source.db, name))
        between.backup(target, pages=pages, progress=progress, sleep=sleep)


def serialize(db: apsw.Connection, name: str) -> bytes:
    """Return the bytes of a database, and never none in place of an error."""
    # SQLite takes the page size before it locks, and another connection may have changed that.
    if name in db.db_names():
        db.pragma("page_count", schema=name)
    contents: bytes | None = db.serialize(name)
    if contents is None:
        raise sqlite3.OperationalError(f"unable to serialize '{name}'")
    return contents
